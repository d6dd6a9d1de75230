package importer

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// TestRolesSQLPreparesPasswords checks that a verifier fits the normalized password, which is what libpq proves.
func TestRolesSQLPreparesPasswords(t *testing.T) {
	var own logins
	own.set("monitor", "pass\u2163")
	_, statement, _ := strings.Cut(rolesSQL(&own), "ALTER ROLE")
	v, err := auth.ParseVerifier(strings.Split(statement, "'")[1])
	if err != nil {
		t.Fatal(err)
	}
	salted, err := pbkdf2.Key(sha256.New, "passIV", v.SCRAM.Salt, v.SCRAM.Iterations, sha256.Size)
	if err != nil {
		t.Fatal(err)
	}
	key := func(name string) []byte {
		mac := hmac.New(sha256.New, salted)
		mac.Write([]byte(name))
		return mac.Sum(nil)
	}
	if v.SCRAM.StoredKey != sha256.Sum256(key("Client Key")) || !hmac.Equal(v.SCRAM.ServerKey[:], key("Server Key")) {
		t.Error("the verifier does not fit the password passIV")
	}
}
