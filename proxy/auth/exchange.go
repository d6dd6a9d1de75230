package auth

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
)

// These are the maximum sizes of message bodies. They derive from PostgreSQL's PG_MAX_SASL_MESSAGE_LENGTH and
// PG_MAX_AUTH_TOKEN_LENGTH, which include the four-byte length field.
const (
	maxSASLBody     = 1024 - 4
	maxPasswordBody = 65535 - 4
)

// Step tells the caller of an Exchange what to do next. The caller first writes Send to the client, and then
// acts on Wait, Done or Fail. Exactly one of those three is set.
type Step struct {
	Send []byte // complete messages for the client; may be empty; must not be modified
	Wait bool   // read one client message and pass it to Next
	// MaxBody is the maximum body size of the client's next message. If it is exceeded, call Oversized
	// instead of Next.
	MaxBody int
	Done    *Credential // authentication succeeded; Send does not include AuthenticationOk
	Fail    *Error      // send Fail.Encode() and close the connection
}

// Exchange is the state of one client's authentication. It is not safe for concurrent use.
type Exchange struct {
	Rule Rule // the matching pg_hba.conf rule; set by Start or Prompt

	auth  *Authenticator
	rules *clientRules
	users *UserFile // nil if there is none
	// lookup is the search through the HBA rules that found Rule. It is kept for checking user name maps. It
	// is nil if Prompt found the rule, which happens only for rules that need no map.
	lookup     *hbaLookup
	conn       ConnInfo
	current    Present    // latest information about the client's role, from Know
	role       cachedRole // role.user is "" until the role is loaded
	expect     expectation
	md5Salt    [md5SaltLen]byte
	scram      *SCRAMServer
	mockReason string // why the SCRAM exchange uses a mock verifier, for the pgproxy log
}

// expectation identifies the message that the client must send next.
type expectation uint8

const (
	expectNothing expectation = iota
	expectPassword
	expectMD5
	expectSASLInitial // SASLInitialResponse, with or without the client-first-message
	expectSASLFirst   // the client-first-message, after an empty challenge
	expectSASLFinal
)

// Start finds the matching rule and begins its authentication method, like PostgreSQL's ClientAuthentication.
func (x *Exchange) Start(ctx context.Context) Step {
	// Match the HBA rules, unless an earlier call of Prompt has already done so.
	if x.Rule.Method == MethodUnknown {
		x.lookup = x.rules.hba.visit(ctx, x.conn, x.current, x.auth.directory)
		var err error
		if x.Rule, err = x.lookup.rule(); err != nil {
			return Step{Fail: x.authQueryError(ctx, err)}
		}
	}
	if x.Rule.Method == MethodReject {
		if x.Rule.Hint == defaultHint {
			x.Rule.Advice = x.auth.rejected.record(x.conn)
		}
		return Step{Fail: x.Rule.reject(x.conn)}
	}
	if x.Rule.ClientCert != ClientCertNone && x.conn.ClientCert == nil {
		return Step{Fail: &Error{Code: pgerrcode.InvalidAuthorizationSpecification, Message: "connection requires a valid client certificate", Routine: "ClientAuthentication", Log: x.Rule.matched()}}
	}
	if !utf8.ValidString(x.conn.User) {
		return Step{Fail: &Error{
			Code:    pgerrcode.InvalidAuthorizationSpecification,
			Message: fmt.Sprintf("pgproxy: cannot look up role %+q: its name is not valid UTF-8", x.conn.User),
			Hint:    "Rename the role to an ASCII or UTF-8 name, or connect to the server directly.",
		}}
	}
	switch x.Rule.Method {
	case MethodTrust, MethodCert:
		return x.finish(ctx, nil, &Credential{Kind: CredentialNone})
	case MethodPeer:
		peer := x.peer()
		if peer == "" {
			return x.failed("could not determine the peer's operating system user")
		}
		if may, why := x.lookup.checkUserMap(ctx, x.rules.maps, x.Rule.Map, peer); !may {
			return x.failed(why)
		}
		return x.finish(ctx, nil, &Credential{Kind: CredentialNone})
	case MethodPassword, MethodLDAP:
		x.expect = expectPassword
		return Step{Send: mustEncode(&pgproto3.AuthenticationCleartextPassword{}), Wait: true, MaxBody: maxPasswordBody}
	case MethodMD5, MethodSCRAM:
		return x.startChallenge(ctx)
	case MethodReject, MethodUnknown:
	}
	panic("BUG: the parser accepted a rule without a method")
}

// peer returns the OS user at the other end of a Unix socket, or "" if the user is unknown.
func (x *Exchange) peer() string {
	if x.conn.PeerUser == nil {
		return ""
	}
	return x.conn.PeerUser()
}

// startChallenge begins md5 authentication if the rule's method is md5 and the role has an md5 verifier.
// Otherwise it begins SCRAM, like PostgreSQL's CheckPWChallengeAuth.
func (x *Exchange) startChallenge(ctx context.Context) Step {
	if err := x.loadRole(ctx); err != nil {
		return Step{Fail: err}
	}
	v, _, _ := x.verifier()
	if x.Rule.Method == MethodMD5 && v.Kind == VerifierMD5 {
		if _, err := io.ReadFull(x.auth.rand, x.md5Salt[:]); err != nil {
			return Step{Fail: internalError("could not generate random MD5 salt", err)}
		}
		x.expect = expectMD5
		return Step{Send: mustEncode(&pgproto3.AuthenticationMD5Password{Salt: x.md5Salt}), Wait: true, MaxBody: maxPasswordBody}
	}
	offer := offerSCRAM
	if x.conn.Binding != nil {
		offer = offerSCRAMPlus
	}
	x.expect = expectSASLInitial
	return Step{Send: offer, Wait: true, MaxBody: maxSASLBody}
}

// These are the encoded AuthenticationSASL messages, without and with the channel binding mechanism.
var (
	offerSCRAM     = mustEncode(&pgproto3.AuthenticationSASL{AuthMechanisms: []string{mechSCRAM}})
	offerSCRAMPlus = mustEncode(&pgproto3.AuthenticationSASL{AuthMechanisms: []string{mechSCRAMPlus, mechSCRAM}})
)

// Next processes the client's next message, which may be of any type. It must be called only if the last Step
// had Wait set.
func (x *Exchange) Next(ctx context.Context, typ byte, body []byte) Step {
	expect := x.expect
	x.expect = expectNothing
	switch expect {
	case expectPassword, expectMD5:
		password, err := readPassword(typ, body)
		if err != nil {
			return Step{Fail: err}
		}
		if expect == expectMD5 {
			return x.checkMD5(ctx, password)
		}
		if x.Rule.Method == MethodLDAP {
			return x.checkLDAP(ctx, password)
		}
		return x.checkPassword(ctx, password)
	case expectSASLInitial, expectSASLFirst, expectSASLFinal:
		if typ != 'p' {
			return Step{Fail: protocolViolation("CheckSASLAuth", fmt.Sprintf("expected SASL response, got message type %d", typ))}
		}
		switch expect {
		case expectSASLInitial:
			return x.saslInitial(body)
		case expectSASLFirst:
			return x.saslFirst(body)
		case expectSASLFinal, expectPassword, expectMD5, expectNothing:
		}
		return x.saslFinal(ctx, body)
	case expectNothing:
	}
	panic("BUG: Exchange.Next without Wait")
}

// Oversized returns the error to send if the length of the client's message is negative or exceeds MaxBody.
// If it returns nil, the caller closes the connection without a message, as PostgreSQL does.
func (x *Exchange) Oversized() *Error {
	switch x.expect {
	case expectSASLInitial, expectSASLFirst, expectSASLFinal:
		return x.failed("invalid message length").Fail
	case expectPassword, expectMD5, expectNothing:
	}
	return nil
}

// readPassword parses a PasswordMessage, like PostgreSQL's recv_password_packet.
func readPassword(typ byte, body []byte) (string, *Error) {
	if typ != 'p' {
		return "", protocolViolation("recv_password_packet", fmt.Sprintf("expected password response, got message type %d", typ))
	}
	if bytes.IndexByte(body, 0) != len(body)-1 || len(body) == 0 {
		return "", protocolViolation("recv_password_packet", "invalid password packet size")
	}
	if len(body) == 1 {
		return "", &Error{Code: pgerrcode.InvalidPassword, Message: "empty password returned by client", Routine: "recv_password_packet"}
	}
	return string(body[:len(body)-1]), nil
}

// checkPassword checks a plaintext password. If it does not match the cached verifier, the role is looked up
// again, because the password may have changed.
func (x *Exchange) checkPassword(ctx context.Context, password string) Step {
	if err := x.loadRole(ctx); err != nil {
		return Step{Fail: err}
	}
	for {
		v, doomed, why := x.verifier()
		cred, err := x.auth.hasher.check(ctx, v, x.conn.User, password)
		switch {
		case ctx.Err() != nil:
			return Step{Fail: contextError(ctx)}
		case errors.Is(err, cpulimit.ErrLeft):
			return x.failed(err.Error())
		case err != nil:
			return Step{Fail: internalError("could not compute server key", err)}
		case cred != nil && !doomed:
			return x.finish(ctx, nil, cred)
		}
		changed, fail := x.refresh(ctx)
		if fail != nil {
			return Step{Fail: fail}
		}
		if !changed {
			return x.failed(why)
		}
	}
}

// checkLDAP verifies a password with the rule's LDAP server. Success does not imply that the role has the
// same password in PostgreSQL.
func (x *Exchange) checkLDAP(ctx context.Context, password string) Step {
	if !Queryable(x.conn.User) {
		return x.failed("the user name is not a valid role name")
	}
	if err := x.Rule.ldap.verify(ctx, x.auth.directory, x.conn.User, password); err != nil {
		if ctx.Err() != nil {
			return Step{Fail: contextError(ctx)}
		}
		return x.failed(err.Error())
	}
	return x.finish(ctx, nil, &Credential{Kind: CredentialLDAP, password: password, hasher: x.auth.hasher})
}

// checkMD5 checks the client's md5 response. If it does not match the cached verifier, the role is looked up
// again.
func (x *Exchange) checkMD5(ctx context.Context, response string) Step {
	for {
		v, doomed, why := x.verifier()
		if !doomed && v.Kind == VerifierMD5 && md5Matches(v.MD5, x.md5Salt, response) {
			return x.finish(ctx, nil, newMD5Credential(v.MD5))
		}
		changed, fail := x.refresh(ctx)
		if fail != nil {
			return Step{Fail: fail}
		}
		if !changed {
			return x.failed(why)
		}
	}
}

// refresh looks up the role again and reports whether its password verifier has changed. It skips the lookup
// if the role was fetched less than minRefreshAge ago, if the user file applies, or if the login uses
// remembered role data because no server responded. Because of that age limit, an exchange normally repeats
// the lookup at most once.
func (x *Exchange) refresh(ctx context.Context) (changed bool, fail *Error) {
	if x.current.Remembered || x.fromFile() {
		return false, nil
	}
	c, changed, err := x.auth.store.refresh(ctx, x.role, x.current)
	if err != nil {
		return false, x.authQueryError(ctx, err)
	}
	x.role = c
	return changed, nil
}

// saslInitial parses SASLInitialResponse, like PostgreSQL's CheckSASLAuth. The message holds the mechanism,
// followed by either the client-first-message or the length -1.
func (x *Exchange) saslInitial(body []byte) Step {
	mechanism, rest, ok := bytes.Cut(body, []byte{0})
	if !ok {
		return Step{Fail: protocolViolation("pq_getmsgrawstring", "invalid string in message")}
	}
	v, doomed, why := x.verifier()
	if !doomed && v.Kind != VerifierSCRAM {
		doomed, why = true, fmt.Sprintf("user %q does not have a valid SCRAM secret", x.conn.User)
		v.SCRAM = mockVerifier(x.auth.mockSecret, x.conn.User)
	}
	var err error
	if x.scram, err = NewSCRAMServer(v.SCRAM, doomed, string(mechanism), x.conn.Binding, x.auth.rand); err != nil {
		return Step{Fail: asError(err)}
	}
	x.mockReason = why
	if len(rest) < 4 {
		return Step{Fail: protocolViolation("pq_copymsgbytes", "insufficient data left in message")}
	}
	n, rest := int64(int32(binary.BigEndian.Uint32(rest))), rest[4:]
	switch {
	case n == -1 && len(rest) == 0:
		x.expect = expectSASLFirst
		return Step{Send: mustEncode(&pgproto3.AuthenticationSASLContinue{}), Wait: true, MaxBody: maxSASLBody}
	case n < -1 || n > int64(len(rest)):
		return Step{Fail: protocolViolation("pq_getmsgbytes", "insufficient data left in message")}
	case n < int64(len(rest)):
		return Step{Fail: protocolViolation("pq_getmsgend", "invalid message format")}
	}
	return x.saslFirst(rest)
}

func (x *Exchange) saslFirst(message []byte) Step {
	answer, err := x.scram.First(message)
	if err != nil {
		return Step{Fail: asError(err)}
	}
	x.expect = expectSASLFinal
	return Step{Send: mustEncode(&pgproto3.AuthenticationSASLContinue{Data: answer}), Wait: true, MaxBody: maxSASLBody}
}

// saslFinal checks the client's SCRAM proof. After a wrong proof it invalidates the cached role, unless that
// was fetched less than minRefreshAge ago, because the password may have changed. The client's next attempt
// then gets the current salt.
func (x *Exchange) saslFinal(ctx context.Context, message []byte) Step {
	answer, keys, err := x.scram.Final(message)
	if errors.Is(err, errInvalidProof) {
		x.auth.store.Invalidate(x.conn.User)
		return x.failed(x.mockReason)
	}
	if err != nil {
		return Step{Fail: asError(err)}
	}
	return x.finish(ctx, mustEncode(&pgproto3.AuthenticationSASLFinal{Data: answer}), x.role.credential(keys))
}

// finish runs the checks that PostgreSQL makes after the authentication method has succeeded. It checks the
// name in the client certificate, and then that the role exists and may log in. As in PostgreSQL
// (InitializeSessionUserId), the last two errors are sent after AuthenticationOk.
func (x *Exchange) finish(ctx context.Context, send []byte, cred *Credential) Step {
	if x.Rule.ClientCert == ClientCertVerifyFull {
		if why := x.certMismatch(ctx); why != "" {
			step := x.failed(why)
			step.Send = send
			return step
		}
	}
	if err := x.loadRole(ctx); err != nil {
		return Step{Send: send, Fail: err}
	}
	refused := x.loginDenial()
	// Look the role up again before refusing the login, because it may have just been created or granted
	// LOGIN.
	if refused != "" && x.current.matches(x.role.role) {
		if _, fail := x.refresh(ctx); fail != nil {
			return Step{Send: send, Fail: fail}
		}
		refused = x.loginDenial()
	}
	if !x.fromFile() && !x.current.matches(x.role.role) {
		return x.failed("the user name now belongs to a different role than the one that was authenticated")
	}
	if refused == "" {
		// A plaintext password works with any verifier on the servers, unlike the keys that the client has proved.
		if u := x.users.find(x.conn.User); u.plaintext() && cred.Kind != CredentialNone && cred.Kind != CredentialLDAP {
			cred = u.credential
		}
		x.auth.store.recordProof(x.role, cred)
		return Step{Send: send, Done: cred}
	}
	return Step{
		Send: append(send, mustEncode(&pgproto3.AuthenticationOk{})...),
		Fail: &Error{Code: pgerrcode.InvalidAuthorizationSpecification, Message: refused, Routine: "InitializeSessionUserId", Log: x.Rule.matched()},
	}
}

// certMismatch returns the reason why the client certificate does not match the user, or "" if it matches.
func (x *Exchange) certMismatch(ctx context.Context) string {
	name := commonName(x.conn.ClientCert)
	if x.Rule.ClientName == ClientNameDN {
		name = distinguishedName(x.conn.ClientCert)
	}
	if name == "" {
		return "the client certificate has no usable name"
	}
	if may, why := x.lookup.checkUserMap(ctx, x.rules.maps, x.Rule.Map, name); !may {
		return why
	}
	return ""
}

// loginDenial returns the error message if the role does not exist or may not log in, and "" otherwise. It
// checks both the server's catalog and the auth query's result, because a custom auth query may deny roles
// that the server allows. A user of the user file need not exist on the server: see Access.LoginError.
func (x *Exchange) loginDenial() string {
	role, now := x.role.role, x.current
	if x.fromFile() {
		now.Known = now.Known && now.OID != 0
	}
	switch {
	case !role.Exists && x.fromFile():
		return fmt.Sprintf("pgproxy: user \"%s\" is not listed in auth.user_file", x.conn.User)
	case !role.Exists || now.Known && now.OID == 0:
		return fmt.Sprintf("role \"%s\" does not exist", x.conn.User)
	case !role.CanLogin || now.Known && !now.CanLogin:
		return fmt.Sprintf("role \"%s\" is not permitted to log in", x.conn.User)
	}
	return ""
}

// failed returns a Step with the error that PostgreSQL's auth_failed sends for the rule's method. why goes
// only to the pgproxy log.
func (x *Exchange) failed(why string) Step {
	e := &Error{Code: pgerrcode.InvalidAuthorizationSpecification, Routine: "auth_failed", Log: x.Rule.matched()}
	if why != "" {
		e.Log = why + "; " + e.Log
	}
	text := "authentication failed for user \"%s\": invalid authentication method"
	switch x.Rule.Method {
	case MethodTrust:
		text = "\"trust\" authentication failed for user \"%s\""
	case MethodPassword, MethodMD5, MethodSCRAM:
		e.Code = pgerrcode.InvalidPassword
		text = "password authentication failed for user \"%s\""
	case MethodCert:
		text = "certificate authentication failed for user \"%s\""
	case MethodPeer:
		text = "Peer authentication failed for user \"%s\""
	case MethodLDAP:
		text = "LDAP authentication failed for user \"%s\""
	case MethodReject, MethodUnknown:
	}
	e.Message = fmt.Sprintf(text, x.conn.User)
	return Step{Fail: e}
}

// mustEncode encodes a small protocol message. It panics if encoding fails.
func mustEncode(m pgproto3.BackendMessage) []byte {
	b, err := m.Encode(make([]byte, 0, 96)) // enough for typical SCRAM messages
	if err != nil {
		panic(fmt.Sprintf("BUG: an authentication message of bounded length does not encode: %v", err))
	}
	return b
}
