package importer

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

// login is a role name with its password or password hash.
type login struct{ user, password string }

// verifier returns the password in the hashed form that PostgreSQL stores. It returns "" if the password is
// empty or encrypted with AES.
func (l login) verifier() string {
	switch {
	case l.password == "" || strings.HasPrefix(l.password, "AES"):
		return ""
	case l.isHashed():
		return l.password
	}
	return scramVerifier(l.password)
}

// isHashed reports whether the password is an MD5 hash or a SCRAM verifier instead of plain text.
func (l login) isHashed() bool {
	return strings.HasPrefix(l.password, "SCRAM-SHA-256$") || len(l.password) == len("md5")+32 && strings.HasPrefix(l.password, "md5")
}

// rolesSQL returns the SQL that sets the passwords of pgproxy's own roles. It adds commented-out statements
// for the roles in known, which come from the old product's password file.
func rolesSQL(own, known []login) string {
	var b strings.Builder
	b.WriteString("-- This script sets the passwords of pgproxy's own roles. Run it on the primary as a superuser, after the SQL from pgproxy setup-sql.\n")
	for _, l := range own {
		b.WriteString(setPassword(l))
	}
	first := true
	for _, l := range known {
		if l.verifier() == "" {
			continue
		}
		if first {
			b.WriteString("\n-- pgproxy checks clients against the passwords stored on the servers. If the servers trusted the old proxy, a role may\n" +
				"-- have no password there, or a different one. Uncomment a line below to give the role the password that its clients use.\n")
			first = false
		}
		b.WriteString("-- " + setPassword(l))
	}
	return b.String()
}

func setPassword(l login) string {
	return fmt.Sprintf("ALTER ROLE %s PASSWORD %s;\n", pgx.Identifier{l.user}.Sanitize(), sqlquote.Literal(l.verifier()))
}

// iterations is the SCRAM iteration count that PostgreSQL uses by default (scram_iterations).
const iterations = 4096

// scramVerifier returns a SCRAM verifier (RFC 5803) for password. As with psql's \password, sending the
// verifier keeps the plain-text password out of the server log.
func scramVerifier(password string) string {
	salt := make([]byte, 16)
	rand.Read(salt) // crypto/rand never returns an error
	key, err := pbkdf2.Key(sha256.New, password, salt, iterations, sha256.Size)
	if err != nil {
		panic("BUG: PBKDF2 rejected the SCRAM parameters: " + err.Error())
	}
	keyed := func(text string) []byte {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(text))
		return mac.Sum(nil)
	}
	stored := sha256.Sum256(keyed("Client Key"))
	text := base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", iterations, text(salt), text(stored[:]), text(keyed("Server Key")))
}

// passwords returns the plain-text passwords from the input in .pgpass syntax. pgproxy needs them to log in
// to the servers for clients that send no password, so the result is empty unless an HBA rule admits such
// clients.
func (t *translation) passwords() string {
	if !passwordlessRule.Match(t.hba) {
		return ""
	}
	var b strings.Builder
	escape := strings.NewReplacer(`\`, `\\`, `:`, `\:`)
	for _, l := range t.knownLogins {
		if l.password == "" || l.isHashed() || strings.HasPrefix(l.password, "AES") {
			continue
		}
		fmt.Fprintf(&b, "*:*:*:%s:%s\n", escape.Replace(l.user), escape.Replace(l.password))
	}
	return b.String()
}
