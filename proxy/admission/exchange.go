package admission

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/network/halfopen"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
)

// errSilent marks errors for which the connection is closed without a message. PostgreSQL does the same in
// cases where a response would only help an attacker.
var errSilent = errors.New("connection closed without a response")

// errStartupTimeout closes a connection that has not authenticated within listen.startup.timeout.
var errStartupTimeout = fmt.Errorf("not authenticated in time: %w", errSilent)

// errEvicted is sent to an unauthenticated client that is disconnected to make room for a new one.
var errEvicted = &pgwire.Error{Code: pgerrcode.TooManyConnections, Message: "pgproxy: too many connections are authenticating"}

// exchange is the protocol state machine of a client between accept and the start of its session. It does not
// read or write the connection. Its driver, a Startup, passes the client's bytes to advance, sends the queued
// output in Unsent, and performs the action that advance returns.
//
// Only the methods proceed and lookUpAndProceed can block. Only one goroutine at a time may use an exchange.
type exchange struct {
	Client
	admitter *Admitter
	slot     *halfopen.Slot
	layer    layer
	info     auth.ConnInfo

	awaitsHeader        bool // true until a load balancer has sent its PROXY header
	encryptionRequested bool // true after the client has requested encryption
	sslDone, gssDone    bool
	certificate         *certificate // certificate for the pending TLS handshake
	direct              bool         // true if the client started TLS directly, without SSLRequest
	request             []byte       // body of the CancelRequest, if the client sent one

	gate       Gate           // nil until the StartupMessage has arrived
	auth       *auth.Exchange // nil until the StartupMessage has arrived
	access     *auth.Access   // lookup result for the client's role and database; nil if unknown
	accessTime time.Time      // when access was looked up; zero if it was not
	step       auth.Step      // most recent step of the authentication
	typ        byte           // type of the authentication message that is waiting to be processed
	// body is the body of the authentication message that is waiting to be processed. It may point into the
	// buffer that was passed to advance.
	body []byte
}

// layer is the transport that currently carries the client's messages.
type layer uint8

const (
	layerSocket    layer = iota
	layerHandshake       // the TLS handshake is in progress, so no protocol message can be sent
	layerTLS
)

// need is the action that a Startup must perform next for its exchange.
type need uint8

const (
	needBytes   need = iota // send the queued output and wait for more input
	needTLS                 // perform the TLS handshake, starting with the unconsumed input
	needCancel              // handle the CancelRequest, which is the client's last message
	needAuth                // run the next authentication step by calling proceed
	needSession             // the client is authenticated; start its session
	needClose               // the request is complete; close the connection without a message
)

// advance consumes one packet or message from b, if b contains a complete one. An error of type *pgwire.Error
// or *auth.Error must be sent to the client.
func (x *exchange) advance(b []byte) (used int, n need, err error) {
	switch {
	case x.auth != nil:
		return x.handleAuthMessage(b)
	case x.awaitsHeader:
		return x.handleProxyHeader(b)
	}
	return x.handlePacket(b)
}

// handlePacket handles a packet that precedes authentication. SSLRequest and GSSENCRequest may each be sent
// once, in either order, until one of them is accepted (ProcessStartupPacket in PostgreSQL's postmaster.c).
func (x *exchange) handlePacket(b []byte) (used int, n need, err error) {
	if len(b) < 4 {
		return 0, needBytes, nil
	}
	x.slot.Spoke()
	if b[0] == 0x16 && !x.encryptionRequested { // 0x16 is the type of a TLS handshake record
		return 0, needTLS, x.directTLS()
	}
	length := int32(binary.BigEndian.Uint32(b))
	if length < 8 || length-4 > pgwire.MaxStartup {
		if mayBeProxyHeader(b) {
			return 0, needBytes, errHeaderUnexpected
		}
		return 0, needBytes, fmt.Errorf("invalid length of startup packet: %w", errSilent)
	}
	used = int(length)
	if len(b) < used {
		return 0, needBytes, nil
	}
	body := b[4:used]
	code := pgwire.RequestCode(body)
	switch {
	case length == 8 && (code == pgwire.SSLRequestCode && !x.sslDone || code == pgwire.GSSENCRequestCode && !x.gssDone):
		n, err = x.handleEncryptionRequest(code, len(b) > used)
		return used, n, err
	case code == pgwire.CancelRequestCode:
		x.request = bytes.Clone(body)
		return used, needCancel, nil
	}
	if err := x.parse(body); err != nil {
		return used, needBytes, err
	}
	if x.admitter.rules.Load().TLS.Mode == TLSRequire && !x.Local() && x.layer != layerTLS {
		return used, needBytes, &pgwire.Error{
			Code: pgerrcode.InvalidAuthorizationSpecification, Message: "pgproxy: this server accepts TCP connections only with TLS",
			Hint: "Connect with sslmode=require or a stricter mode.",
		}
	}
	if route := x.admitter.deps.Route; route != nil {
		if x.gate, err = route(&x.ClientInfo); err != nil {
			return used, needBytes, err
		}
	}
	if x.gate == nil {
		x.gate = defaultGate{&x.admitter.deps}
	}
	x.fillConnInfo()
	x.auth = x.gate.Authenticate(x.info)
	return used, needAuth, nil
}

// handleEncryptionRequest responds to an SSLRequest or a GSSENCRequest. early is true if more bytes followed
// the request before pgproxy responded. That is an error: an attacker may have injected those bytes, and
// after the handshake they would be mistaken for encrypted data (CVE-2021-23214).
func (x *exchange) handleEncryptionRequest(code uint32, early bool) (need, error) {
	x.encryptionRequested = true
	x.gssDone = x.gssDone || code == pgwire.GSSENCRequestCode
	kind := "GSSAPI encryption"
	if code == pgwire.SSLRequestCode {
		kind = "SSL"
		x.sslDone = true
		if certs := x.admitter.rules.Load().tls; certs != nil && !x.Local() && x.layer != layerTLS {
			x.certificate = certs.certificate()
		}
	}
	switch {
	case x.certificate == nil:
		x.Unsent = append(x.Unsent, 'N')
		if early {
			return needBytes, &pgwire.Error{
				Code: pgerrcode.ProtocolViolation, Message: "received unencrypted data after " + kind + " request",
				Detail:  "This could be either a client-software bug or evidence of an attempted man-in-the-middle attack.",
				Routine: "ProcessStartupPacket",
			}
		}
		return needBytes, nil
	case early:
		return needBytes, fmt.Errorf("received unencrypted data after SSL request: %w", errSilent)
	}
	x.Unsent = append(x.Unsent, 'S')
	return needTLS, nil
}

// directTLS prepares for a client that starts with a TLS handshake instead of an SSLRequest.
func (x *exchange) directTLS() error {
	certs := x.admitter.rules.Load().tls
	if certs == nil || x.Local() {
		return fmt.Errorf("client started a direct TLS handshake, but this listener has no TLS: %w", errSilent)
	}
	x.certificate, x.direct = certs.certificate(), true
	return nil
}

// finishHandshake records the result of the TLS handshake. It rejects direct TLS without the ALPN protocol
// "postgresql", because the traffic could be meant for another kind of server.
func (x *exchange) finishHandshake(state tls.ConnectionState) error {
	x.layer, x.encryptionRequested, x.sslDone, x.gssDone = layerTLS, true, true, true
	if x.direct && state.NegotiatedProtocol != alpn {
		return fmt.Errorf("direct TLS without ALPN: %w", errSilent)
	}
	x.ServerName = state.ServerName
	x.info.TLS, x.info.Binding = true, x.certificate.binding
	if chains := state.VerifiedChains; len(chains) > 0 {
		x.info.ClientCert = chains[0][0]
		x.certificate.noteClient(state)
	}
	x.certificate = nil
	return nil
}

// parse parses the StartupMessage. It queues a NegotiateProtocolVersion if the client requests a newer
// version or unknown protocol options.
func (x *exchange) parse(body []byte) error {
	m, err := pgwire.ParseStartup(body)
	if err != nil {
		return err
	}
	x.Protocol = pgwire.Negotiated(m.Version)
	if m.Version > pgwire.VersionLatest || len(m.Unrecognized) > 0 {
		x.Unsent = pgwire.AppendNegotiateProtocolVersion(x.Unsent, x.Protocol, m.Unrecognized)
	}
	if m.User == "" {
		return &pgwire.Error{
			Code: pgerrcode.InvalidAuthorizationSpecification, Message: "no PostgreSQL user name specified in startup packet",
			Routine: "ProcessStartupPacket",
		}
	}
	x.User = truncateName(m.User)
	x.Database = x.User
	if m.Database != "" {
		x.Database = truncateName(m.Database)
	}
	x.Replication = m.Replication
	if x.Replication == pgwire.ReplicationPhysical {
		x.Database = ""
	}
	x.Params = m.Params
	x.AppName = cleantext.ApplicationName(x.SentAppName(), false)
	return nil
}

// truncateName truncates a name from the startup packet as PostgreSQL does: by bytes, regardless of the
// encoding.
func truncateName(s string) string { return s[:min(len(s), pgwire.MaxName)] }

// fillConnInfo sets the connection properties against which the HBA rules are matched.
func (x *exchange) fillConnInfo() {
	x.info.Local, x.info.Remote = x.Local(), x.Remote.Addr()
	x.info.User, x.info.Database = x.User, x.Database
	x.info.Replication = x.Replication == pgwire.ReplicationPhysical
	if x.Local() {
		x.info.PeerUser = func() string { return peerUser(x.Conn) }
	}
}

// handleAuthMessage handles a message during authentication. An invalid or excessive length fails the login
// as in PostgreSQL. If the message type is also wrong, that error takes precedence.
func (x *exchange) handleAuthMessage(b []byte) (used int, n need, err error) {
	if len(b) < pgwire.HeaderLen {
		return 0, needBytes, nil
	}
	typ, length, _, err := pgwire.Header(b[:pgwire.HeaderLen])
	_, impossible := errors.AsType[*pgwire.LengthError](err)
	if long := err == nil && length-pgwire.HeaderLen > x.step.MaxBody; impossible || long {
		if typ != pgwire.Password {
			x.typ, x.body = typ, nil
			return pgwire.HeaderLen, needAuth, nil
		}
		if fail := x.auth.Oversized(); fail != nil {
			return 0, needBytes, fail
		}
		return 0, needBytes, fmt.Errorf("read authentication: message %q: %w %d: %w", typ, pgwire.ErrTooLong, x.step.MaxBody, errSilent)
	}
	if err != nil {
		return 0, needBytes, fmt.Errorf("read authentication: %w: %w", err, errSilent)
	}
	if len(b) < length {
		return 0, needBytes, nil
	}
	x.typ, x.body = typ, b[pgwire.HeaderLen:length]
	return length, needAuth, nil
}

// maxAccessAge is the maximum age of the role information with which a client is admitted. Without this short
// cache, clients that connect for every transaction would each cause a query on the primary.
const maxAccessAge = 200 * time.Millisecond

// canProceedInline reports whether the next authentication step can run on the event loop, because it will
// neither query a server nor do a long computation.
func (x *exchange) canProceedInline() bool { return x.hasFreshAccess() && x.auth.Prompt() }

// hasFreshAccess reports whether the role information is recent enough to handle the next message without
// querying a server. It adopts a cached lookup result if one is available.
func (x *exchange) hasFreshAccess() bool {
	if !x.accessTime.IsZero() && (!x.auth.Concludes() || time.Since(x.accessTime) < maxAccessAge) {
		return true
	}
	access := x.gate.RecentAccess(x.account(), maxAccessAge)
	if access == nil {
		return false
	}
	x.setAccess(access, access.Asked)
	return true
}

func (x *exchange) account() auth.AccountName {
	return auth.AccountName{User: x.User, Database: x.Database}
}

// setAccess records the lookup result for the role and the database, and the time of that lookup.
func (x *exchange) setAccess(access *auth.Access, at time.Time) {
	x.access, x.accessTime = access, at
	if access != nil {
		x.auth.Know(access.Present())
		x.Account, x.Provenance, x.Asked = access.OnServers().Account, access.OnServers().Provenance, at
	}
}

// lookUpAndProceed looks up the role and the database if necessary, and then calls proceed. If no server
// responds, the login continues with cached information.
func (x *exchange) lookUpAndProceed(ctx context.Context) (need, error) {
	if !x.hasFreshAccess() {
		at := time.Now()
		if err := departure.WatchLogin(ctx, x.Conn, func(ctx context.Context) error {
			x.setAccess(x.gate.Access(ctx, x.account()), at)
			return nil
		}); err != nil {
			return needClose, fmt.Errorf("%w: %w", err, errSilent)
		}
	}
	return x.proceed(ctx)
}

// proceed runs the next step of the authentication. It may query a server or compute for several
// milliseconds, so the event loop may call it only if canProceedInline is true.
func (x *exchange) proceed(ctx context.Context) (need, error) {
	if !x.step.Wait {
		x.step = x.auth.Start(ctx)
	} else {
		x.step = x.auth.Next(ctx, x.typ, x.body)
		x.body = nil
	}
	x.Unsent = append(x.Unsent, x.step.Send...)
	switch {
	case x.step.Fail != nil:
		return needBytes, x.step.Fail
	case x.step.Done != nil:
		x.Credential, x.Method = x.step.Done, x.auth.Rule.Method
		if x.access != nil && x.Replication != pgwire.ReplicationPhysical {
			x.Console = x.access.Entry == auth.EntryNoDatabase && x.gate.EntersConsole(x.account())
			if err := cmp.Or(x.access.FixedRoleError(), x.access.OnServers().LoginError(x.Database)); err != nil && !x.Console {
				x.Unsent = pgwire.AppendAuthentication(x.Unsent, pgwire.AuthOK, nil)
				return needBytes, err
			}
		}
		return needSession, nil
	}
	return needBytes, nil
}
