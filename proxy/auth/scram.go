package auth

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
)

// These are the names of the SASL mechanisms (RFC 7677).
const (
	mechSCRAM     = "SCRAM-SHA-256"
	mechSCRAMPlus = "SCRAM-SHA-256-PLUS"
)

const (
	// rawNonceLen is the number of random bytes in a nonce, as in PostgreSQL.
	rawNonceLen = 18
	// defaultSaltLen and defaultIterations are PostgreSQL's defaults for new passwords.
	defaultSaltLen    = 16
	defaultIterations = 4096
)

// SCRAMKeys are the keys that allow logging in as a user without the password (RFC 5802, section 3).
// ClientKey computes the client's proof, and ServerKey verifies the server's signature. The keys are valid
// only for the given salt and iteration count.
type SCRAMKeys struct {
	ClientKey  [keyLen]byte
	ServerKey  [keyLen]byte
	Salt       []byte
	Iterations int
}

// String hides the keys.
func (k SCRAMKeys) String() string { return "scram-sha-256 keys" }

// GoString hides the keys.
func (k SCRAMKeys) GoString() string { return "auth.SCRAMKeys(hidden)" }

// LogValue hides the keys.
func (k SCRAMKeys) LogValue() slog.Value { return slog.StringValue(k.String()) }

// matches reports whether the keys were derived with the given salt and iteration count.
func (k SCRAMKeys) matches(salt []byte, iterations int) bool {
	return k.Iterations == iterations && slices.Equal(k.Salt, salt)
}

func (k SCRAMKeys) equal(o SCRAMKeys) bool {
	return k.matches(o.Salt, o.Iterations) &&
		subtle.ConstantTimeCompare(k.ClientKey[:], o.ClientKey[:])&
			subtle.ConstantTimeCompare(k.ServerKey[:], o.ServerKey[:]) == 1
}

// deriveKeys derives the SCRAM keys from a password with PBKDF2, which is slow by design.
func deriveKeys(password string, salt []byte, iterations int) (SCRAMKeys, error) {
	salted, err := pbkdf2.Key(sha256.New, prepPassword(password), salt, iterations, keyLen)
	if err != nil {
		return SCRAMKeys{}, fmt.Errorf("derive SCRAM keys: %w", err)
	}
	return SCRAMKeys{
		ClientKey:  hmacSHA256(salted, "Client Key"),
		ServerKey:  hmacSHA256(salted, "Server Key"),
		Salt:       salt,
		Iterations: iterations,
	}, nil
}

func hmacSHA256[T string | []byte](key []byte, message T) [keyLen]byte {
	m := hmac.New(sha256.New, key)
	m.Write([]byte(message))
	return [keyLen]byte(m.Sum(nil))
}

func xorKeys(a, b [keyLen]byte) (out [keyLen]byte) {
	subtle.XORBytes(out[:], a[:], b[:])
	return out
}

// newNonce returns a random, base64-encoded SCRAM nonce.
func newNonce(rand io.Reader) (string, error) {
	var raw [rawNonceLen]byte
	if _, err := io.ReadFull(rand, raw[:]); err != nil {
		return "", fmt.Errorf("make SCRAM nonce: %w", err)
	}
	return base64.StdEncoding.EncodeToString(raw[:]), nil
}

// authMessage returns the AuthMessage that both the client and the server sign (RFC 5802, section 3).
func authMessage(clientFirstBare, serverFirst, clientFinalWithoutProof string) []byte {
	return []byte(clientFirstBare + "," + serverFirst + "," + clientFinalWithoutProof)
}

// MockSecret derives the secret for mock SCRAM exchanges from the cluster's secret, so that all members send
// the same salt for a nonexistent user. It returns nil if clusterSecret is empty, because a predictable salt
// would reveal which users exist. NewAuthenticator then uses a random secret.
func MockSecret(clusterSecret []byte) []byte {
	if len(clusterSecret) == 0 {
		return nil
	}
	s := hmacSHA256(clusterSecret, "pgproxy mock authentication")
	return s[:]
}

// mockVerifier returns a fake verifier for a user who cannot authenticate. The same name always gets the same
// salt, and no proof matches the verifier.
func mockVerifier(secret []byte, user string) SCRAMVerifier {
	salt := hmacSHA256(secret, user)
	return SCRAMVerifier{Iterations: defaultIterations, Salt: salt[:defaultSaltLen]}
}

// malformed returns the error that the given PostgreSQL routine raises for a syntactically invalid SCRAM
// message.
func malformed(routine, format string, args ...any) *Error {
	e := protocolViolation(routine, "malformed SCRAM message")
	e.Detail = fmt.Sprintf(format, args...)
	return e
}

// attrReader reads the attributes of a SCRAM message (RFC 5802, section 7). The message must contain no NUL
// byte, because peek returns 0 at the end.
type attrReader struct {
	s   string
	pos int
}

func (r *attrReader) peek() byte {
	if r.pos < len(r.s) {
		return r.s[r.pos]
	}
	return 0
}

// value reads "attr=value" and the following comma, if any, and returns the value.
func (r *attrReader) value(attr byte) (string, error) {
	if c := r.peek(); c != attr {
		return "", malformed("read_attr_value", "Expected attribute \"%c\" but found \"%s\".", attr, sanitizeChar(c))
	}
	return r.afterName(attr, "read_attr_value")
}

// next reads the next attribute, regardless of its name.
func (r *attrReader) next() (attr byte, value string, err error) {
	c := r.peek()
	if c == 0 {
		return 0, "", malformed("read_any_attr", "Attribute expected, but found end of string.")
	}
	if (c < 'A' || c > 'Z') && (c < 'a' || c > 'z') {
		return 0, "", malformed("read_any_attr", "Attribute expected, but found invalid character \"%s\".", sanitizeChar(c))
	}
	value, err = r.afterName(c, "read_any_attr")
	return c, value, err
}

// afterName skips an attribute's one-letter name and reads "=value". routine is the PostgreSQL function to
// name in an error.
func (r *attrReader) afterName(attr byte, routine string) (string, error) {
	r.pos++
	if r.peek() != '=' {
		return "", malformed(routine, "Expected character \"=\" for attribute \"%c\".", attr)
	}
	r.pos++
	value, _, found := strings.Cut(r.s[r.pos:], ",")
	r.pos += len(value)
	if found {
		r.pos++
	}
	return value, nil
}

// sanitizeChar formats a byte from the peer for an error message, as PostgreSQL does.
func sanitizeChar(c byte) string {
	if c >= 0x21 && c <= 0x7E {
		return "'" + string(rune(c)) + "'"
	}
	return fmt.Sprintf("0x%02x", c)
}

// sanitizeString truncates a string from the peer and replaces its unprintable bytes for an error message, as
// PostgreSQL does.
func sanitizeString(s string) string {
	const longest = 30
	b := []byte(s[:min(len(s), longest)])
	for i, c := range b {
		if c < 0x21 || c > 0x7E {
			b[i] = '?'
		}
	}
	return string(b)
}

// isPrintable reports whether s is "printable" as defined in RFC 5802: visible ASCII characters except the
// comma.
func isPrintable(s string) bool {
	for i := range len(s) {
		if s[i] < 0x21 || s[i] > 0x7E || s[i] == ',' {
			return false
		}
	}
	return true
}
