package auth

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
)

// AuthenticatorConfig configures an Authenticator.
type AuthenticatorConfig struct {
	HBA       *HBA      // nil: DefaultHBA
	IdentMap  *IdentMap // nil: empty
	Store     *Store
	Directory Directory

	// MockSecret is from the function of that name, the same on all members.
	// Empty: random; then an unknown user's salt changes with a restart.
	MockSecret []byte

	Rand io.Reader // nil: crypto/rand
}

// Authenticator authenticates clients. It is safe for concurrent use.
type Authenticator struct {
	rules      atomic.Pointer[clientRules]
	directory  Directory
	store      *Store
	mockSecret []byte
	hasher     *hasher
	rand       io.Reader
	rejected   rejectedClients
}

// clientRules are what connections are let in by.
type clientRules struct {
	hba  *HBA
	maps *IdentMap
}

// NewAuthenticator returns an Authenticator.
func NewAuthenticator(cfg AuthenticatorConfig) (*Authenticator, error) {
	if cfg.Store == nil {
		return nil, errors.New("new authenticator: no store of roles")
	}
	a := &Authenticator{directory: cfg.Directory, store: cfg.Store, mockSecret: cfg.MockSecret, hasher: newHasher(0), rand: cfg.Rand}
	if a.rand == nil {
		a.rand = rand.Reader
	}
	if len(a.mockSecret) == 0 {
		a.mockSecret = make([]byte, keyLen)
		if _, err := io.ReadFull(a.rand, a.mockSecret); err != nil {
			return nil, fmt.Errorf("new authenticator: make mock secret: %w", err)
		}
	}
	if cfg.HBA == nil {
		cfg.HBA = DefaultHBA()
	}
	a.SetRules(cfg.HBA, cfg.IdentMap)
	return a, nil
}

// SetRules replaces the rules for connections that start later (reload).
func (a *Authenticator) SetRules(h *HBA, m *IdentMap) { a.rules.Store(&clientRules{hba: h, maps: m}) }

// Prepare makes the exchange with a connection, which Exchange.Start begins.
func (a *Authenticator) Prepare(c ConnInfo) *Exchange {
	return &Exchange{auth: a, rules: a.rules.Load(), conn: c}
}

// Prompt reports that the call of Start or Next that follows neither asks a server nor
// computes for long.
func (x *Exchange) Prompt() bool {
	switch x.expect {
	case expectSASLInitial, expectSASLFirst:
		return true
	case expectSASLFinal:
		return x.loginDenial() == "" // else the role is looked up again
	case expectNothing:
		return x.startIsNonBlocking()
	case expectPassword, expectMD5:
	}
	return false
}

// startsPromptly is Prompt for Start. It finds the rule for it, where nothing has to be looked up for that.
func (x *Exchange) startIsNonBlocking() bool {
	if x.current.Fresh == nil || !x.auth.store.fresh(x.current.Asked) {
		return false
	}
	v := x.rules.hba.visit(context.Background(), x.conn, x.current, Directory{})
	v.nonBlocking = true
	rule, err := v.rule()
	if err != nil || rule.ClientCert != ClientCertNone {
		return false
	}
	switch rule.Method {
	case MethodPeer, MethodCert, MethodUnknown: // the system's users, and maps of names, may be anywhere
		return false
	case MethodTrust, MethodMD5, MethodSCRAM:
		x.role = x.auth.store.storeFresh(x.conn.User, x.current) // when Start looks it may be too old
	case MethodPassword, MethodLDAP, MethodReject:
	}
	x.Rule = rule
	return true
}

// Concludes reports that the client's next message may be the last one.
func (x *Exchange) Concludes() bool {
	return x.expect == expectSASLFinal || x.expect == expectPassword || x.expect == expectMD5
}

// Know tells what the client's role is now. It may be called again before each call of Start or
// Next: what a client proves of a role's password lets it in as that role only, though another
// one may have taken its name.
func (x *Exchange) Know(now Present) { x.current = now }

// lookUp fetches the client's role, unless that was done.
func (x *Exchange) loadRole(ctx context.Context) *Error {
	if x.role.user != "" {
		return nil
	}
	if x.current.Remembered { // it must not enter the cache, which serves logins to databases too
		x.role = cachedRole{user: x.conn.User, role: *x.current.Fresh, at: x.current.Asked}
		return nil
	}
	if x.current.Fresh != nil && x.auth.store.fresh(x.current.Asked) {
		x.role = x.auth.store.storeFresh(x.conn.User, x.current)
		return nil
	}
	c, err := x.auth.store.get(ctx, x.conn.User, x.current)
	if err != nil {
		return x.authQueryError(ctx, err)
	}
	x.role = c
	return nil
}

// authQueryError tells the client that nobody can say who it is: the servers are
// away, which passes, or the auth query does not work, which an operator mends.
func (x *Exchange) authQueryError(ctx context.Context, err error) *Error {
	if ctx.Err() != nil {
		return contextError(ctx)
	}
	reason := "the auth query did not answer"
	if errors.Is(err, ErrNoServer) {
		reason = ErrNoServer.Error()
		if refusal := x.auth.directory.Refusal; refusal != nil && refusal() != "" {
			reason = (&MonitorRefusedError{refusal()}).Error()
		}
	}
	if refused, ok := errors.AsType[*pgconn.PgError](err); ok && pgerrcode.IsInvalidAuthorizationSpecification(refused.Code) {
		reason = (&MonitorRefusedError{refused.Message}).Error()
	} else if refused, ok := errors.AsType[*MonitorRefusedError](err); ok {
		reason = refused.Error()
	}
	return &Error{
		Code:    pgerrcode.CannotConnectNow,
		Message: fmt.Sprintf("pgproxy: cannot look up role \"%s\": %s", x.conn.User, reason),
		Err:     err,
	}
}

// ended is the error for a context that ended, with PostgreSQL's texts.
func contextError(ctx context.Context) *Error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return &Error{Code: pgerrcode.QueryCanceled, Message: "canceling authentication due to timeout", Err: context.Cause(ctx)}
	}
	return &Error{Code: pgerrcode.AdminShutdown, Message: "terminating connection due to administrator command", Err: context.Cause(ctx)}
}

// verifier returns what the client's password is checked against. doomed: a
// mock, because no password can be right; why is for the log.
func (x *Exchange) verifier() (v Verifier, doomed bool, why string) {
	v, why = x.role.role.password(x.conn.User, time.Now())
	if why != "" {
		return Verifier{Kind: VerifierSCRAM, SCRAM: mockVerifier(x.auth.mockSecret, x.conn.User)}, true, why
	}
	return v, false, ""
}
