package auth

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
)

// Login is the client side of one authentication with a backend. The caller passes the body of each
// Authentication message to Next and sends the result to the server. The caller must handle ErrorResponse
// messages itself. A Login is not safe for concurrent use.
type Login struct {
	credential *Credential
	user       string
	binding    ChannelBinding
	trust      Trust
	scram      *SCRAMClient
	state      loginState
}

// Trust limits the authentication methods that a server may request. Only SCRAM makes the server prove that
// it knows the verifier. With the other methods, an impostor at the server's address could obtain the
// password or its hash.
type Trust uint8

// The trust levels are listed from lowest to highest.
const (
	TrustProofs Trust = iota // SCRAM only
	TrustMD5                 // also md5, whose response allows offline guessing of the password
	TrustAll                 // also a cleartext password
)

type loginState uint8

const (
	loginUnknown  loginState = iota
	loginStart               // no authentication request has arrived yet
	loginContinue            // SCRAM: the server-first-message is next
	loginFinal               // SCRAM: the server-final-message is next
	loginAnswered            // only AuthenticationOk may follow
	loginDone
)

// Login starts a backend login as user. binding is the EndpointBinding of the server's certificate, or nil
// without TLS.
func (c *Credential) Login(user string, binding ChannelBinding, trust Trust) *Login {
	return &Login{credential: c, user: user, binding: binding, trust: trust, state: loginStart}
}

// Next processes the body of an Authentication message ('R') and returns the message to send, if any. done is
// true for AuthenticationOk. Use errors.Is to test for ErrNoCredential, ErrUnproven and ErrKeyMismatch. Other
// errors generally mean that the server violated the protocol.
func (l *Login) Next(body []byte) (send []byte, done bool, err error) {
	if len(body) < 4 {
		return nil, false, errors.New("read authentication request: message too short")
	}
	request, rest := binary.BigEndian.Uint32(body), body[4:]
	switch request {
	case pgproto3.AuthTypeOk:
		return nil, true, l.accepted()
	case pgproto3.AuthTypeCleartextPassword:
		send, err = l.cleartext()
	case pgproto3.AuthTypeMD5Password:
		send, err = l.md5(rest)
	case pgproto3.AuthTypeSASL:
		send, err = l.sasl(rest)
	case pgproto3.AuthTypeSASLContinue:
		send, err = l.saslContinue(rest)
	case pgproto3.AuthTypeSASLFinal:
		err = l.saslFinal(rest)
	default:
		err = fmt.Errorf("%w: request %d (GSSAPI, SSPI and others are not supported)", ErrNoCredential, request)
	}
	return send, false, err
}

// accepted handles AuthenticationOk. It returns an error if the server ends a SCRAM exchange before proving
// that it knows the verifier, because that server may be an impostor.
func (l *Login) accepted() error {
	switch l.state {
	case loginStart, loginAnswered:
		l.state = loginDone
		return nil
	case loginContinue, loginFinal:
		return errors.New("read authentication request: the server did not complete SCRAM authentication")
	case loginUnknown, loginDone:
	}
	return errUnexpectedRequest
}

// ErrUnproven means that the server requested an authentication method that its Trust level does not allow.
var ErrUnproven = errors.New("the server's identity is not verified (set backend_tls.mode to verify-full, or allow the method with monitor.require_auth)")

var errUnexpectedRequest = errors.New("read authentication request: out of order")

func (l *Login) noCredentialError(method string) error {
	if l.credential.Kind == CredentialNone {
		return fmt.Errorf("%w: %s, and auth.password_file has no entry for user %q", ErrNoCredential, method, l.user)
	}
	why := ErrNoCredential
	if method != "password" {
		why = ErrOtherVerifier
	}
	return fmt.Errorf("%w: %s, and the client's login provided only a credential of kind %s", why, method, l.credential.Kind)
}

func (l *Login) cleartext() ([]byte, error) {
	if l.state != loginStart {
		return nil, errUnexpectedRequest
	}
	if l.credential.Kind != CredentialPassword && l.credential.Kind != CredentialLDAP {
		return nil, l.noCredentialError("password")
	}
	if l.trust < TrustAll {
		return nil, fmt.Errorf("%w, and it requests the password of %q in cleartext", ErrUnproven, l.user)
	}
	l.state = loginAnswered
	return encode(&pgproto3.PasswordMessage{Password: l.credential.password})
}

func (l *Login) md5(rest []byte) ([]byte, error) {
	if l.state != loginStart {
		return nil, errUnexpectedRequest
	}
	if len(rest) != md5SaltLen {
		return nil, errors.New("read authentication request: md5 salt is not 4 bytes")
	}
	var verifier string
	switch l.credential.Kind {
	case CredentialMD5:
		verifier = l.credential.md5
	case CredentialPassword, CredentialLDAP:
		verifier = md5Verifier(l.credential.password, l.user)
	case CredentialNone, CredentialSCRAM, CredentialUnknown:
		return nil, l.noCredentialError("md5")
	}
	if l.trust < TrustMD5 {
		return nil, fmt.Errorf("%w, and it requests md5 authentication for %q", ErrUnproven, l.user)
	}
	l.state = loginAnswered
	return encode(&pgproto3.PasswordMessage{Password: md5Response(verifier, [md5SaltLen]byte(rest))})
}

func (l *Login) sasl(rest []byte) ([]byte, error) {
	if l.state != loginStart {
		return nil, errUnexpectedRequest
	}
	list, ok := strings.CutSuffix(string(rest), "\x00\x00")
	if !ok {
		return nil, errors.New("read authentication request: unterminated list of SASL mechanisms")
	}
	offered := strings.Split(list, "\x00")
	plus := slices.Contains(offered, mechSCRAMPlus)
	if !plus && !slices.Contains(offered, mechSCRAM) {
		return nil, fmt.Errorf("%w: none of the SASL mechanisms is SCRAM-SHA-256", ErrNoCredential)
	}
	switch l.credential.Kind {
	case CredentialSCRAM, CredentialPassword, CredentialLDAP:
	case CredentialNone, CredentialMD5, CredentialUnknown:
		return nil, l.noCredentialError("scram-sha-256")
	}
	var err error
	if l.scram, err = NewSCRAMClient(plus, l.binding, l.credential.keysFor, rand.Reader); err != nil {
		return nil, err
	}
	if !slices.Contains(offered, l.scram.Mechanism()) {
		return nil, fmt.Errorf("%w: the server offers only SCRAM-SHA-256-PLUS, which needs a TLS server certificate for channel binding", ErrNoCredential)
	}
	l.state = loginContinue
	return encode(&pgproto3.SASLInitialResponse{AuthMechanism: l.scram.Mechanism(), Data: l.scram.First()})
}

func (l *Login) saslContinue(rest []byte) ([]byte, error) {
	if l.state != loginContinue {
		return nil, errUnexpectedRequest
	}
	answer, err := l.scram.Final(rest)
	if err != nil {
		return nil, err
	}
	l.state = loginFinal
	return encode(&pgproto3.SASLResponse{Data: answer})
}

func (l *Login) saslFinal(rest []byte) error {
	if l.state != loginFinal {
		return errUnexpectedRequest
	}
	if err := l.scram.Verify(rest); err != nil {
		return err
	}
	l.state = loginAnswered
	return nil
}

// encode encodes a message for the server.
func encode(m pgproto3.FrontendMessage) ([]byte, error) {
	b, err := m.Encode(nil)
	if err != nil {
		return nil, fmt.Errorf("encode authentication response: %w", err)
	}
	return b, nil
}
