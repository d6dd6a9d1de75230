package auth

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// maxIterations limits the SCRAM iteration count that a server may request, to about five seconds of CPU
// time. PostgreSQL's default is 4096.
const maxIterations = 1 << 24

// ErrKeyMismatch means that the server's verifier differs from the one that the client authenticated against,
// because the password has changed or the server is lagging. The caller should invalidate the role in the
// Store and make the client authenticate again.
var ErrKeyMismatch = errors.New("the server's password verifier differs from the one the client authenticated with")

// SCRAMClient is the client side of one SCRAM-SHA-256 exchange (RFC 5802). It gets its keys from a callback,
// which may return stored keys or derive them from a password.
type SCRAMClient struct {
	keys    func(salt []byte, iterations int) (SCRAMKeys, error)
	header  string // gs2-header of RFC 5802, which carries the channel binding flag
	binding string // value of the "c" attribute in the client-final-message
	nonce   string
	bare    string // the client-first-message without its header

	serverSignature [keyLen]byte
}

// NewSCRAMClient starts an exchange. plus is true if the server offers SCRAM-SHA-256-PLUS. binding is nil
// without TLS, or if the server's certificate does not support channel binding. keys returns the keys for the
// salt and iteration count that the server sends.
func NewSCRAMClient(plus bool, binding ChannelBinding, keys func(salt []byte, iterations int) (SCRAMKeys, error), rand io.Reader) (*SCRAMClient, error) {
	c := &SCRAMClient{keys: keys}
	switch {
	case plus && binding != nil:
		c.header = "p=" + endpointBindingName + ",,"
		c.binding = bindingInput(binding)
	case !plus && binding != nil:
		// The flag "y" says that the client supports channel binding but saw no offer of it. A server that
		// did offer it can then detect the downgrade.
		c.header = "y,,"
	default:
		c.header = "n,,"
	}
	if c.binding == "" {
		c.binding = base64.StdEncoding.EncodeToString([]byte(c.header))
	}
	var err error
	if c.nonce, err = newNonce(rand); err != nil {
		return nil, err
	}
	// The user name is left empty, because PostgreSQL takes it from the startup packet.
	c.bare = "n=,r=" + c.nonce
	return c, nil
}

// Mechanism returns the name of the SASL mechanism that the client selects.
func (c *SCRAMClient) Mechanism() string {
	if c.header[0] == 'p' {
		return mechSCRAMPlus
	}
	return mechSCRAM
}

// First returns the client-first-message.
func (c *SCRAMClient) First() []byte { return []byte(c.header + c.bare) }

// Final takes the server-first-message and returns the client-final-message.
func (c *SCRAMClient) Final(serverFirst []byte) ([]byte, error) {
	nonce, salt, iterations, err := c.readServerFirst(string(serverFirst))
	if err != nil {
		return nil, fmt.Errorf("read SCRAM server-first-message: %w", err)
	}
	keys, err := c.keys(salt, iterations)
	if err != nil {
		return nil, err
	}
	withoutProof := "c=" + c.binding + ",r=" + nonce
	message := authMessage(c.bare, string(serverFirst), withoutProof)
	stored := sha256.Sum256(keys.ClientKey[:])
	proof := xorKeys(keys.ClientKey, hmacSHA256(stored[:], message))
	c.serverSignature = hmacSHA256(keys.ServerKey[:], message)
	return []byte(withoutProof + ",p=" + base64.StdEncoding.EncodeToString(proof[:])), nil
}

func (c *SCRAMClient) readServerFirst(text string) (nonce string, salt []byte, iterations int, err error) {
	r := attrReader{s: text}
	if strings.IndexByte(text, 0) >= 0 {
		return "", nil, 0, errors.New("NUL in text")
	}
	if nonce, err = r.value('r'); err != nil {
		return "", nil, 0, err
	}
	if !strings.HasPrefix(nonce, c.nonce) || len(nonce) == len(c.nonce) || !isPrintable(nonce) {
		return "", nil, 0, errors.New("invalid nonce")
	}
	s, err := r.value('s')
	if err != nil {
		return "", nil, 0, err
	}
	if salt, err = decodeBase64(s); err != nil || len(salt) == 0 {
		return "", nil, 0, errors.New("invalid salt")
	}
	i, err := r.value('i')
	if err != nil {
		return "", nil, 0, err
	}
	n, err := strconv.ParseUint(i, 10, 32)
	if err != nil || n < 1 || n > maxIterations {
		return "", nil, 0, fmt.Errorf("invalid iteration count %q", sanitizeString(i))
	}
	if r.peek() != 0 {
		return "", nil, 0, errors.New("unexpected data after the last SCRAM attribute")
	}
	return nonce, salt, int(n), nil
}

// Verify checks the server-final-message. It returns nil if the server has proved that it knows the verifier.
func (c *SCRAMClient) Verify(serverFinal []byte) error {
	text := string(serverFinal)
	if reason, ok := strings.CutPrefix(text, "e="); ok {
		return fmt.Errorf("read SCRAM server-final-message: the server reports error %q", sanitizeString(reason))
	}
	r := attrReader{s: text}
	value, err := r.value('v')
	if err != nil {
		return fmt.Errorf("read SCRAM server-final-message: %w", err)
	}
	signature, err := decodeBase64(value)
	if err != nil || r.peek() != 0 {
		return errors.New("read SCRAM server-final-message: malformed server signature")
	}
	if subtle.ConstantTimeCompare(signature, c.serverSignature[:]) != 1 {
		return errors.New("read SCRAM server-final-message: incorrect server signature")
	}
	return nil
}
