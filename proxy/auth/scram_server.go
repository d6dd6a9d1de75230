package auth

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"io"
	"strconv"
	"strings"

	"github.com/jackc/pgerrcode"
)

// errInvalidProof means that the client's SCRAM proof is wrong. Exchange turns it into PostgreSQL's "password
// authentication failed" error.
var errInvalidProof = errors.New("invalid SCRAM proof")

// These are the PostgreSQL routines that the errors from readFirst and readFinal name.
const (
	readFirstRoutine = "read_client_first_message"
	readFinalRoutine = "read_client_final_message"
)

// SCRAMServer is the server side of one SCRAM-SHA-256 exchange. It makes the same checks as PostgreSQL 15
// (auth-scram.c), in the same order and with the same error texts:
//
//   - The user name in the exchange is ignored in favor of the one in the startup packet.
//   - Authorization identities and mandatory extensions are rejected.
//   - If -PLUS was offered, the flag "y" (the client thinks that the server does not support channel binding)
//     is rejected as a downgrade attack.
//
// An exchange is "doomed" if the user is unknown, has no usable verifier, or has an expired password. It then
// does the same work with a mock verifier, and fails at the same point as for a wrong proof.
type SCRAMServer struct {
	verifier SCRAMVerifier
	doomed   bool
	plus     bool           // true if the client selected SCRAM-SHA-256-PLUS
	binding  ChannelBinding // nil if SCRAM-SHA-256-PLUS was not offered
	rand     io.Reader

	state           scramState
	bindingFlag     byte // channel binding flag in the gs2 header: n, y or p
	clientFirstBare string
	serverFirst     string
	nonce           string // the client's nonce followed by the server's
}

type scramState uint8

const (
	scramUnknown scramState = iota
	scramFirst              // the client-first-message is next
	scramFinal              // the client-final-message is next
	scramDone
)

// NewSCRAMServer starts an exchange with the mechanism that the client has selected. binding is nil if
// SCRAM-SHA-256-PLUS was not offered.
func NewSCRAMServer(v SCRAMVerifier, doomed bool, mechanism string, binding ChannelBinding, rand io.Reader) (*SCRAMServer, error) {
	s := &SCRAMServer{verifier: v, doomed: doomed, binding: binding, rand: rand, state: scramFirst}
	switch {
	case mechanism == mechSCRAM:
	case mechanism == mechSCRAMPlus && binding != nil:
		s.plus = true
	default:
		return nil, protocolViolation("scram_init", "client selected an invalid SASL authentication mechanism")
	}
	return s, nil
}

// First takes the client-first-message and returns the server-first-message.
func (s *SCRAMServer) First(message []byte) ([]byte, error) {
	if s.state != scramFirst {
		panic("BUG: SCRAMServer.First is called twice")
	}
	text, err := scramText(message)
	if err != nil {
		return nil, err
	}
	clientNonce, err := s.readFirst(text)
	if err != nil {
		return nil, err
	}
	own, err := newNonce(s.rand)
	if err != nil {
		return nil, err
	}
	answer := append(make([]byte, 0, 96), "r="...) // enough for a nonce of libpq's length
	answer = append(append(answer, clientNonce...), own...)
	nonceEnd := len(answer)
	answer = base64.StdEncoding.AppendEncode(append(answer, ",s="...), s.verifier.Salt)
	answer = strconv.AppendInt(append(answer, ",i="...), int64(s.verifier.Iterations), 10)
	s.serverFirst = string(answer)
	s.nonce, s.state = s.serverFirst[len("r="):nonceEnd], scramFinal
	return answer, nil
}

// Final checks the client-final-message. On success, it returns the server-final-message and the keys with
// which pgproxy can log in to a backend as this user.
func (s *SCRAMServer) Final(message []byte) ([]byte, SCRAMKeys, error) {
	if s.state != scramFinal {
		panic("BUG: SCRAMServer.Final is called without First")
	}
	s.state = scramDone
	text, err := scramText(message)
	if err != nil {
		return nil, SCRAMKeys{}, err
	}
	withoutProof, nonce, proof, err := s.readFinal(text)
	if err != nil {
		return nil, SCRAMKeys{}, err
	}
	if nonce != s.nonce {
		return nil, SCRAMKeys{}, &Error{Code: pgerrcode.ProtocolViolation, Message: "invalid SCRAM response", Detail: "Nonce does not match.", Routine: "scram_exchange"}
	}

	// ClientKey = ClientProof XOR HMAC(StoredKey, AuthMessage). The proof is valid if the hash of ClientKey
	// is StoredKey.
	signed := authMessage(s.clientFirstBare, s.serverFirst, withoutProof)
	clientKey := xorKeys(proof, hmacSHA256(s.verifier.StoredKey[:], signed))
	stored := sha256.Sum256(clientKey[:])
	equal := subtle.ConstantTimeCompare(stored[:], s.verifier.StoredKey[:]) == 1
	signature := hmacSHA256(s.verifier.ServerKey[:], signed)
	if !equal || s.doomed {
		return nil, SCRAMKeys{}, errInvalidProof
	}
	keys := SCRAMKeys{
		ClientKey:  clientKey,
		ServerKey:  s.verifier.ServerKey,
		Salt:       s.verifier.Salt,
		Iterations: s.verifier.Iterations,
	}
	return base64.StdEncoding.AppendEncode([]byte("v="), signature[:]), keys, nil
}

// scramText converts a SCRAM message to a string. It rejects a message that is empty or contains a NUL byte.
func scramText(message []byte) (string, error) {
	if len(message) == 0 {
		return "", malformed("scram_exchange", "The message is empty.")
	}
	text := string(message)
	if strings.IndexByte(text, 0) >= 0 {
		return "", malformed("scram_exchange", "Message length does not match input length.")
	}
	return text, nil
}

// readFirst parses the client-first-message and returns the client's nonce.
func (s *SCRAMServer) readFirst(text string) (nonce string, err error) {
	r := attrReader{s: text}
	if err := s.readBindingFlag(&r); err != nil {
		return "", err
	}
	switch c := r.peek(); c {
	case ',':
		r.pos++
	case 'a':
		return "", &Error{Code: pgerrcode.FeatureNotSupported, Message: "client uses authorization identity, but it is not supported", Routine: readFirstRoutine}
	default:
		return "", malformed(readFirstRoutine, "Unexpected attribute \"%s\" in client-first-message.", sanitizeChar(c))
	}
	s.clientFirstBare = text[r.pos:]

	if r.peek() == 'm' {
		return "", &Error{Code: pgerrcode.FeatureNotSupported, Message: "client requires an unsupported SCRAM extension", Routine: readFirstRoutine}
	}
	if _, err := r.value('n'); err != nil {
		return "", err
	}
	if nonce, err = r.value('r'); err != nil {
		return "", err
	}
	if !isPrintable(nonce) {
		return "", protocolViolation(readFirstRoutine, "non-printable characters in SCRAM nonce")
	}
	for r.peek() != 0 { // optional extensions are ignored
		if _, _, err := r.next(); err != nil {
			return "", err
		}
	}
	return nonce, nil
}

// readBindingFlag reads the gs2-cbind-flag and the following comma.
func (s *SCRAMServer) readBindingFlag(r *attrReader) error {
	flag := r.peek()
	switch flag {
	case 'n', 'y':
		if s.plus {
			return malformed(readFirstRoutine, "The client selected SCRAM-SHA-256-PLUS, but the SCRAM message does not include channel binding data.")
		}
		if flag == 'y' && s.binding != nil {
			return &Error{
				Code:    pgerrcode.InvalidAuthorizationSpecification,
				Message: "SCRAM channel binding negotiation error",
				Detail:  "The client supports SCRAM channel binding but thinks the server does not.  However, this server does support channel binding.",
				Routine: readFirstRoutine,
			}
		}
		r.pos++
		if c := r.peek(); c != ',' {
			return malformed(readFirstRoutine, "Comma expected, but found character \"%s\".", sanitizeChar(c))
		}
		r.pos++
	case 'p':
		if !s.plus {
			return malformed(readFirstRoutine, "The client selected SCRAM-SHA-256 without channel binding, but the SCRAM message includes channel binding data.")
		}
		name, err := r.value('p')
		if err != nil {
			return err
		}
		if name != endpointBindingName {
			return protocolViolation(readFirstRoutine, "unsupported SCRAM channel-binding type \""+sanitizeString(name)+"\"")
		}
	default:
		return malformed(readFirstRoutine, "Unexpected channel-binding flag \"%s\".", sanitizeChar(flag))
	}
	s.bindingFlag = flag
	return nil
}

// readFinal parses the client-final-message.
func (s *SCRAMServer) readFinal(text string) (withoutProof, nonce string, proof [keyLen]byte, err error) {
	r := attrReader{s: text}
	binding, err := r.value('c')
	if err != nil {
		return "", "", proof, err
	}
	if err := s.checkBinding(binding); err != nil {
		return "", "", proof, err
	}
	if nonce, err = r.value('r'); err != nil {
		return "", "", proof, err
	}
	for {
		before := r.pos - 1 // position of the comma before this attribute
		attr, value, err := r.next()
		if err != nil {
			return "", "", proof, err
		}
		if attr != 'p' { // skip an optional extension
			continue
		}
		b, err := decodeBase64(value)
		if err != nil || len(b) != keyLen {
			return "", "", proof, malformed(readFinalRoutine, "Malformed proof in client-final-message.")
		}
		if r.peek() != 0 {
			return "", "", proof, malformed(readFinalRoutine, "Garbage found at the end of client-final-message.")
		}
		return text[:before], nonce, [keyLen]byte(b), nil
	}
}

// checkBinding checks that the "c" attribute repeats the gs2 header and, for SCRAM-SHA-256-PLUS, contains the
// expected channel binding data.
func (s *SCRAMServer) checkBinding(value string) error {
	if !s.plus {
		if value != base64.StdEncoding.EncodeToString([]byte{s.bindingFlag, ',', ','}) {
			return protocolViolation(readFinalRoutine, "unexpected SCRAM channel-binding attribute in client-final-message")
		}
		return nil
	}
	if value != bindingInput(s.binding) {
		return &Error{Code: pgerrcode.InvalidAuthorizationSpecification, Message: "SCRAM channel binding check failed", Routine: readFinalRoutine}
	}
	return nil
}

// bindingInput returns the value of the "c" attribute for an exchange with channel binding.
func bindingInput(binding ChannelBinding) string {
	input := append([]byte("p="+endpointBindingName+",,"), binding...)
	return base64.StdEncoding.EncodeToString(input)
}
