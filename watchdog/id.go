package watchdog

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/hashicorp/raft"
)

// A Raft server ID consists of the member's name and a random suffix that is chosen when raft.db is created,
// such as "h1/3f9c...". A member that lost its disk therefore becomes a different Raft server, with no
// earlier votes or log entries.
//
// A Raft server address consists of the ID and the network address, such as "h1/3f9c...@10.77.0.11:9000". Two
// incarnations of a member thus never share an address, and the dialing side knows which incarnation it
// expects.

// newID returns a new random Raft server ID for the named member.
func newID(name string) string { return name + "/" + newNonce() }

// newNonce returns 16 random hexadecimal digits.
func newNonce() string {
	var b [8]byte
	rand.Read(b[:]) // never fails (crypto/rand)
	return hex.EncodeToString(b[:])
}

// nameOf returns the member name in a Raft server ID or address.
func nameOf[T ~string](id T) string {
	name, _, _ := strings.Cut(string(id), "/")
	return name
}

func serverAddress(id, hostport string) raft.ServerAddress {
	return raft.ServerAddress(id + "@" + hostport)
}

// splitAddress splits a Raft server address into the server ID and host:port.
func splitAddress(a raft.ServerAddress) (id, hostport string) {
	id, hostport, _ = strings.Cut(string(a), "@")
	return id, hostport
}

func checkName(name string) error {
	switch {
	case name == "":
		return fmt.Errorf("a member has no name")
	case strings.ContainsAny(name, "/@ \t\r\n\x00"):
		return fmt.Errorf("member name %q must not contain whitespace, %q or %q", name, "/", "@")
	case len(name) > 64:
		return fmt.Errorf("member name of %d bytes is longer than 64", len(name))
	}
	return nil
}
