package auth

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"time"
)

// keyLen is the length in bytes of a SHA-256 key.
const keyLen = sha256.Size

// VerifierKind is the format of a stored password.
type VerifierKind uint8

// These are the kinds of verifiers. The zero value means that the role has no password.
const (
	VerifierNone VerifierKind = iota
	VerifierMD5
	VerifierSCRAM
)

var verifierKindWords = []string{"none", "md5", "scram-sha-256"}

// String returns the name of the kind, for log messages.
func (k VerifierKind) String() string { return verifierKindWords[k] }

// Verifier is a parsed pg_authid.rolpassword. It prints only its kind, because an md5 verifier is enough to
// log in.
type Verifier struct {
	Kind  VerifierKind
	MD5   string // md5(password || user) as 32 lowercase hexadecimal digits
	SCRAM SCRAMVerifier
}

// String returns only the kind, so that the verifier is never printed.
func (v Verifier) String() string { return v.Kind.String() }

// GoString returns only the kind, so that the verifier is never printed.
func (v Verifier) GoString() string { return "auth.Verifier(" + v.Kind.String() + ")" }

// LogValue returns only the kind, so that the verifier is never logged.
func (v Verifier) LogValue() slog.Value { return slog.StringValue(v.Kind.String()) }

// SCRAMVerifier is the parsed form of SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey> (RFC 5803,
// RFC 7677).
type SCRAMVerifier struct {
	Iterations int
	Salt       []byte
	StoredKey  [keyLen]byte
	ServerKey  [keyLen]byte
}

// String hides the keys.
func (v SCRAMVerifier) String() string { return "scram-sha-256" }

// GoString hides the keys.
func (v SCRAMVerifier) GoString() string { return "auth.SCRAMVerifier(hidden)" }

// LogValue hides the keys.
func (v SCRAMVerifier) LogValue() slog.Value { return slog.StringValue(v.String()) }

func (v SCRAMVerifier) equal(o SCRAMVerifier) bool {
	return v.Iterations == o.Iterations && slices.Equal(v.Salt, o.Salt) &&
		subtle.ConstantTimeCompare(v.StoredKey[:], o.StoredKey[:])&
			subtle.ConstantTimeCompare(v.ServerKey[:], o.ServerKey[:]) == 1
}

// equal reports whether two verifiers are identical. It compares the secrets in constant time.
func (v Verifier) equal(o Verifier) bool {
	return v.Kind == o.Kind && v.SCRAM.equal(o.SCRAM) &&
		subtle.ConstantTimeCompare([]byte(v.MD5), []byte(o.MD5)) == 1
}

// HashPassword returns a SCRAM verifier for password, in the form of pg_authid.rolpassword. As with psql's \password,
// sending the verifier keeps the password out of the server log.
func HashPassword(password string) string {
	salt := make([]byte, defaultSaltLen)
	rand.Read(salt) // crypto/rand never returns an error
	keys, err := deriveKeys(password, salt, defaultIterations)
	if err != nil {
		panic("BUG: PBKDF2 rejected PostgreSQL's parameters: " + err.Error())
	}
	stored, encode := sha256.Sum256(keys.ClientKey[:]), base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", defaultIterations, encode(salt), encode(stored[:]), encode(keys.ServerKey[:]))
}

// ParseVerifier parses pg_authid.rolpassword. An empty string, which also stands for NULL, yields
// VerifierNone. Errors never quote the input.
func ParseVerifier(rolpassword string) (Verifier, error) {
	switch {
	case rolpassword == "":
		return Verifier{}, nil
	case strings.HasPrefix(rolpassword, "md5"):
		digits := rolpassword[len("md5"):]
		if len(digits) != 32 || strings.Trim(digits, "0123456789abcdef") != "" {
			return Verifier{}, errors.New("parse password verifier: md5 is not followed by 32 hexadecimal digits")
		}
		return Verifier{Kind: VerifierMD5, MD5: digits}, nil
	case strings.HasPrefix(rolpassword, "SCRAM-SHA-256$"):
		v, err := parseSCRAMVerifier(rolpassword[len("SCRAM-SHA-256$"):])
		if err != nil {
			return Verifier{}, err
		}
		return Verifier{Kind: VerifierSCRAM, SCRAM: v}, nil
	}
	return Verifier{}, errors.New("parse password verifier: neither SCRAM-SHA-256 nor md5")
}

func parseSCRAMVerifier(s string) (SCRAMVerifier, error) {
	var v SCRAMVerifier
	head, keys, ok1 := strings.Cut(s, "$")
	iterations, salt, ok2 := strings.Cut(head, ":")
	stored, server, ok3 := strings.Cut(keys, ":")
	if !ok1 || !ok2 || !ok3 {
		return v, errors.New("parse password verifier: SCRAM-SHA-256 with a field missing")
	}
	n, err := strconv.ParseInt(iterations, 10, 32)
	if err != nil || n < 1 {
		return v, errors.New("parse password verifier: iteration count is not a positive number")
	}
	v.Iterations = int(n)
	if v.Salt, err = decodeBase64(salt); err != nil || len(v.Salt) == 0 {
		return v, errors.New("parse password verifier: salt is not base64")
	}
	for _, k := range []struct {
		name string
		text string
		key  *[keyLen]byte
	}{{"StoredKey", stored, &v.StoredKey}, {"ServerKey", server, &v.ServerKey}} {
		b, err := decodeBase64(k.text)
		if err != nil || len(b) != keyLen {
			return v, errors.New("parse password verifier: " + k.name + " is not 32 bytes in base64")
		}
		copy(k.key[:], b)
	}
	return v, nil
}

// decodeBase64 decodes base64 like PostgreSQL's pg_b64_decode. It rejects line breaks, which encoding/base64
// would skip.
func decodeBase64(s string) ([]byte, error) {
	if strings.ContainsAny(s, "\r\n") {
		return nil, errors.New("decode base64: white space")
	}
	return base64.StdEncoding.DecodeString(s)
}

// Role is the result of the auth query for one role.
type Role struct {
	Name       string
	OID        uint32 // 0 if the query did not return an OID
	Exists     bool
	Verifier   Verifier
	CanLogin   bool
	ValidUntil time.Time // when the password expires; zero if it never does
}

// Present is current information from a server about the role that a client names. It takes precedence over
// the cache.
type Present struct {
	Known    bool   // if false, there is no current information and the cache is used
	OID      uint32 // 0 if the role does not exist
	CanLogin bool

	Super, Replicates, ReadsVerifiers bool // superuser, REPLICATION attribute, may read password verifiers

	Fresh      *Role     // result of the auth query, if it was fetched at the same time
	Requery    bool      // true if a cached result of the auth query must not be older than Asked
	Asked      time.Time // when the query for this information was sent
	Remembered bool      // true if no server responded and this is the last known information
}

// matches reports whether the cached role r is still the role that has the client's user name on the server.
// It compares their OIDs, and returns true if they cannot be compared.
func (p Present) matches(r Role) bool { return !p.Known || r.Exists && r.OID == 0 || r.OID == p.OID }

// expired reports whether the role's password has expired.
func (r Role) expired(now time.Time) bool {
	return !r.ValidUntil.IsZero() && r.ValidUntil.Before(now)
}

// password returns the verifier to check a password against, like PostgreSQL's get_role_password. If no
// password can be valid, why is the reason to log. Otherwise why is "".
func (r Role) password(user string, now time.Time) (v Verifier, why string) {
	switch {
	case !r.Exists:
		return Verifier{}, "role \"" + user + "\" does not exist"
	case r.Verifier.Kind == VerifierNone:
		return Verifier{}, "user \"" + user + "\" has no password assigned"
	case r.expired(now):
		return Verifier{}, "user \"" + user + "\" has an expired password"
	}
	return r.Verifier, ""
}

// DefaultAuthQuery is the built-in auth query. `pgproxy setup-sql` defines the function that it calls, and $1
// is the user name as text. The function name is schema-qualified, so a client's search_path cannot redirect
// it. valid_until is null or infinity for a password that never expires.
const DefaultAuthQuery = `SELECT rolname, verifier, can_login, valid_until FROM pgproxy.user_lookup($1)`
