package cancel

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
)

// keyIssuer generates the secrets of cancel keys, and recognizes those that any member of the cluster has
// generated. A member can thus tell a valid request for another member from a guess without asking.
//
// The first half of a secret is random. The second half is a hash of the cluster's secret, the process ID and
// the first half. A client cannot predict either half, so it must still guess the whole secret. One guess in
// 65,536 at a 4-byte secret is recognized by chance, and only costs a lookup on the other members.
type keyIssuer [sha256.Size]byte

// newKeyIssuer derives an issuer from the secret that all members share. Without a secret, it is random.
func newKeyIssuer(clusterSecret []byte) keyIssuer {
	if len(clusterSecret) == 0 {
		clusterSecret = []byte(rand.Text())
	}
	return sha256.Sum256(append([]byte("pgproxy cancel keys "), clusterSecret...))
}

// generate fills secret, whose length is secretLen30 or secretLen32.
func (k *keyIssuer) generate(pid uint32, secret []byte) {
	half := len(secret) / 2
	rand.Read(secret[:half]) // crypto/rand.Read never fails
	tag := k.tag(pid, secret[:half])
	copy(secret[half:], tag[:])
}

// issued reports whether generate can have returned the secret, whose length is secretLen30 or secretLen32.
func (k *keyIssuer) issued(pid uint32, secret []byte) bool {
	half := len(secret) / 2
	tag := k.tag(pid, secret[:half])
	return subtle.ConstantTimeCompare(secret[half:], tag[:half]) == 1
}

// tag hashes the random half of a secret. Clients see at most half of the hash, so they cannot extend it.
func (k *keyIssuer) tag(pid uint32, random []byte) [sha256.Size]byte {
	var input [sha256.Size + 4 + secretLen32/2]byte
	return sha256.Sum256(append(binary.BigEndian.AppendUint32(append(input[:0], k[:]...), pid), random...))
}
