package invite

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"encoding/hex"
	"hash/crc32"
	"slices"
	"strings"
	"time"
)

// These are the limits on the life of a token.
const (
	DefaultTTL = time.Hour
	MaxTTL     = 7 * 24 * time.Hour
	// ResumeTime is how long after a token's expiry the host that has claimed it may still use it.
	ResumeTime = 48 * time.Hour
)

// These are the sizes of the parts of a token, in bytes.
const (
	randomSize = 6
	headerSize = randomSize + 4 // the expiry follows, in seconds since 1970
	keySize    = 16
	tokenSize  = headerSize + keySize + crc32.Size
)

var tokenEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// Token admits one host to a cluster.
type Token struct {
	header [headerSize]byte
	key    [keySize]byte
}

// NewToken returns a random token that members with the given signing key accept until expires.
func NewToken(signingKey []byte, expires time.Time) Token {
	var header [headerSize]byte
	rand.Read(header[:randomSize])
	binary.BigEndian.PutUint32(header[randomSize:], uint32(expires.Unix()))
	return sign(signingKey, header)
}

func sign(signingKey []byte, header [headerSize]byte) Token {
	return Token{header: header, key: [keySize]byte(mac(signingKey, header[:]))}
}

func mac(key, message []byte) []byte {
	h := hmac.New(sha256.New, key)
	h.Write(message)
	return h.Sum(nil)
}

// ParseToken parses the result of Text. It returns ErrMistyped if text is not a token.
func ParseToken(text string) (Token, error) {
	text = strings.ToLower(strings.TrimSpace(text))
	b, err := tokenEncoding.DecodeString(text)
	if err != nil || len(b) != tokenSize {
		return Token{}, ErrMistyped
	}
	t := Token{header: [headerSize]byte(b), key: [keySize]byte(b[headerSize:])}
	if t.Text() != text {
		return Token{}, ErrMistyped
	}
	return t, nil
}

// Text returns the token as an operator types it. The result is a secret.
func (t Token) Text() string {
	b := slices.Concat(t.header[:], t.key[:])
	return tokenEncoding.EncodeToString(binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b)))
}

// ID identifies the token. It is not a secret.
func (t Token) ID() string { return hex.EncodeToString(t.header[:]) }

// String returns the ID, so that a token that is formatted by mistake reveals nothing.
func (t Token) String() string { return t.ID() }

// Expires returns the time from which no host can claim the token.
func (t Token) Expires() time.Time {
	return time.Unix(int64(binary.BigEndian.Uint32(t.header[randomSize:])), 0).UTC()
}
