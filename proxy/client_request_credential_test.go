package proxy

import (
	"testing"

	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestConnectionsAreSharedByWhatWasProved checks that clients that authenticated without a password, or with
// an LDAP password, do not get the connections of other kinds of clients.
func TestConnectionsAreSharedByWhatWasProved(t *testing.T) {
	of := func(kind auth.CredentialKind) pool.Key {
		by := clientLogin{Identity: backend.Identity{User: "alice", Database: "app", Credential: &auth.Credential{Kind: kind}}}
		key, _ := by.keys(&auth.Account{Role: 7, Database: 8})
		return key
	}
	if of(auth.CredentialSCRAM) != of(auth.CredentialPassword) || of(auth.CredentialMD5) != of(auth.CredentialPassword) {
		t.Error("the same role has other connections by another method")
	}
	if of(auth.CredentialNone) == of(auth.CredentialPassword) || of(auth.CredentialLDAP) == of(auth.CredentialPassword) || of(auth.CredentialLDAP) == of(auth.CredentialNone) {
		t.Error("connections are shared by who has not proved the same")
	}
}
