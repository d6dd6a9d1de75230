package admission

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/pgproxy/pgproxy/internal/cleantext"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// errSilent ends a connection without a word to the client, as PostgreSQL does it
// where an answer would help only an attacker.
var errSilent = errors.New("closed without an answer")

// errStartupTimeout ends who has not authenticated in time.
var errStartupTimeout = fmt.Errorf("not authenticated in time: %w", errSilent)

// errEvicted is told to a connection that lost its slot before it had authenticated.
var errEvicted = &pgwire.Error{Code: pgerrcode.TooManyConnections, Message: "pgproxy: too many connections are authenticating"}

// exchange is what a client and pgproxy say to each other between accept and the start of the session. It
// does no I/O and does not wait, but in identifyAndProceed: a Startup gives advance what the client has sent, sends
// what is in Unsent, and does what is needed. One goroutine at a time uses it.
type exchange struct {
	Client
	admitter      *Admitter
	onFirstPacket func() // the client has sent its first packet
	layer         layer
	info          auth.ConnInfo

	encryptionRequested bool // encryption, once at least
	sslDone, gssDone    bool
	certificate         *certificate // needTLS: what the handshake shows
	direct              bool         // it began with the handshake
	request             []byte       // needCancel: the body of the CancelRequest

	auth       *auth.Exchange // nil: the startup message has not come
	access     *auth.Access   // of the role and the database that the client names; nil: not known
	accessTime time.Time      // when it was asked for; zero: it was not
	step       auth.Step      // the last one
	typ        byte           // needAuth: the message for the exchange
	body       []byte         // of it; valid as long as what advance was given
}

// layer is what the client's messages are above.
type layer uint8

const (
	layerSocket    layer = iota
	layerHandshake       // what is written now belongs to TLS, and no message can be
	layerTLS
)

// need is what a startup needs to go on.
type need uint8

const (
	needBytes   need = iota // more from the client, who waits for what is unsent
	needTLS                 // the handshake, for which is what was not used
	needCancel              // the cancel request is to be carried out; it is the last that comes
	needAuth                // proceed is to be called
	needSession             // nothing: the client is authenticated
	needClose               // nothing: it has what it came for, and the connection ends without a word
)

// advance takes one packet or message of the client, if b has it as a whole. A *pgwire.Error and an
// *auth.Error are to be told to the client.
func (x *exchange) advance(b []byte) (used int, n need, err error) {
	if x.auth != nil {
		return x.handleAuthMessage(b)
	}
	return x.handlePacket(b)
}

// packet takes a packet before the authentication. Each request for encryption may come
// once, in either order, until one is granted (ProcessStartupPacket in PostgreSQL's
// postmaster.c).
func (x *exchange) handlePacket(b []byte) (used int, n need, err error) {
	if len(b) < 4 {
		return 0, needBytes, nil
	}
	x.onFirstPacket()
	if b[0] == 0x16 && !x.encryptionRequested { // the type of a TLS handshake record
		return 0, needTLS, x.directTLS()
	}
	length := int32(binary.BigEndian.Uint32(b))
	if length < 8 || length-4 > pgwire.MaxStartup {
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
			Hint: "Connect with sslmode=require or a stricter one.",
		}
	}
	x.fillConnInfo()
	x.auth = x.admitter.deps.Authenticate(x.info)
	return used, needAuth, nil
}

// encryption answers an SSLRequest or a GSSENCRequest. early: something was sent
// before the answer. It would be taken for encrypted after the handshake although
// anybody may have injected it (CVE-2021-23214).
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

// directTLS takes a connection that starts with a TLS handshake.
func (x *exchange) directTLS() error {
	certs := x.admitter.rules.Load().tls
	if certs == nil || x.Local() {
		return fmt.Errorf("direct TLS where there is none: %w", errSilent)
	}
	x.certificate, x.direct = certs.certificate(), true
	return nil
}

// secured takes the end of the handshake. Direct TLS without the protocol's name by ALPN is
// refused: the bytes could be meant for another kind of server.
func (x *exchange) finishHandshake(state tls.ConnectionState) error {
	x.layer, x.encryptionRequested, x.sslDone, x.gssDone = layerTLS, true, true, true
	if x.direct && state.NegotiatedProtocol != alpn {
		return fmt.Errorf("direct TLS without ALPN: %w", errSilent)
	}
	x.info.TLS, x.info.Binding = true, x.certificate.binding
	if chains := state.VerifiedChains; len(chains) > 0 {
		x.info.ClientCert = chains[0][0]
	}
	x.certificate = nil
	return nil
}

// parse takes the startup message apart and answers what of it is not known.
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

// truncateName cuts a name as PostgreSQL does in the startup packet: by bytes,
// whatever the encoding.
func truncateName(s string) string { return s[:min(len(s), pgwire.MaxName)] }

// identify notes what the HBA rules look at.
func (x *exchange) fillConnInfo() {
	x.info.Local, x.info.Remote = x.Local(), x.Remote.Addr()
	x.info.User, x.info.Database = x.User, x.Database
	x.info.Replication = x.Replication == pgwire.ReplicationPhysical
	if x.Local() {
		x.info.PeerUser = func() string { return peerUser(x.Conn) }
	}
}

// message takes a message of the authentication. One whose length cannot be is ended as
// PostgreSQL does it, but the type is what is wrong first.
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

// accessAge is how old what is known of a client's role may be when the client is let in. Clients that connect for
// each transaction would otherwise cost the primary a question each.
const maxAccessAge = 200 * time.Millisecond

// prompt reports that proceed neither asks a server nor computes for long.
func (x *exchange) canProceedInline() bool { return x.hasFreshAccess() && x.auth.Prompt() }

// identified reports that enough is known of the client's role for its next message, without asking a server.
func (x *exchange) hasFreshAccess() bool {
	if !x.accessTime.IsZero() && (!x.auth.Concludes() || time.Since(x.accessTime) < maxAccessAge) {
		return true
	}
	access := x.admitter.deps.RecentAccess(x.account(), maxAccessAge)
	if access == nil {
		return false
	}
	x.setAccess(access, access.Asked)
	return true
}

func (x *exchange) account() auth.AccountName {
	return auth.AccountName{User: x.User, Database: x.Database}
}

// know takes what the role and the database were at that time.
func (x *exchange) setAccess(access *auth.Access, at time.Time) {
	x.access, x.accessTime = access, at
	if access != nil {
		x.auth.Know(access.Present())
		x.Account, x.Asked = access.Account, at
	}
}

// identifyAndProceed asks what the role and the database are now, if that is not known, and goes on. When nobody can be asked
// the login goes on by what is cached.
func (x *exchange) lookUpAndProceed(ctx context.Context) (need, error) {
	if !x.hasFreshAccess() {
		at := time.Now()
		x.setAccess(x.admitter.deps.Access(ctx, x.account()), at)
	}
	return x.proceed(ctx)
}

// proceed goes on with the authentication. It may ask a server, and compute for milliseconds, unless it is prompt.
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
			x.Console = x.access.Entry == auth.EntryNoDatabase && x.admitter.deps.EntersConsole(x.account())
			if err := x.access.LoginError(x.Database); err != nil && !x.Console {
				x.Unsent = pgwire.AppendAuthentication(x.Unsent, pgwire.AuthOK, nil)
				return needBytes, err
			}
		}
		return needSession, nil
	}
	return needBytes, nil
}
