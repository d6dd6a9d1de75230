package auth

import (
	"crypto/md5"
	"crypto/subtle"
	"encoding/hex"
)

// md5SaltLen is the length in bytes of the salt in AuthenticationMD5Password.
const md5SaltLen = 4

// md5Verifier returns the hex digits that follow "md5" in pg_authid.rolpassword. The user name serves as the
// salt.
func md5Verifier(password, user string) string {
	sum := md5.Sum([]byte(password + user))
	return hex.EncodeToString(sum[:])
}

// md5Response returns the response to AuthenticationMD5Password, which is "md5" || md5(verifier || salt)
// (PostgreSQL manual, "Message Flow"). It needs only the verifier, not the password.
func md5Response(verifier string, salt [md5SaltLen]byte) string {
	sum := md5.Sum(append([]byte(verifier), salt[:]...))
	return "md5" + hex.EncodeToString(sum[:])
}

// md5Matches reports whether a client's md5 response is correct. It compares in constant time.
func md5Matches(verifier string, salt [md5SaltLen]byte, response string) bool {
	return subtle.ConstantTimeCompare([]byte(md5Response(verifier, salt)), []byte(response)) == 1
}
