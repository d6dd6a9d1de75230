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

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
)

// AuthenticatorConfig configures an Authenticator.
type AuthenticatorConfig struct {
	HBA       *HBA      // if nil, DefaultHBA is used
	IdentMap  *IdentMap // if nil, there are no user name maps
	Store     *Store
	Directory Directory
	// Users returns the current user file, or nil if there is none. The function itself may be nil.
	Users func() *UserFile

	// MockSecret determines the fake SCRAM salt that is sent for an unknown user. It should come from the
	// function MockSecret and be the same on all members. If it is empty, a random secret is used, and the
	// salt changes with each restart.
	MockSecret []byte

	Rand io.Reader // if nil, crypto/rand is used
}

// Authenticator authenticates clients. It is safe for concurrent use.
type Authenticator struct {
	rules      atomic.Pointer[clientRules]
	directory  Directory
	store      *Store
	users      func() *UserFile
	mockSecret []byte
	hasher     *hasher
	rand       io.Reader
	rejected   rejectedClients
}

// clientRules holds the contents of pg_hba.conf and pg_ident.conf, which are replaced together on a reload.
type clientRules struct {
	hba  *HBA
	maps *IdentMap
}

// NewAuthenticator returns an Authenticator for cfg. cfg.Store is required.
func NewAuthenticator(cfg AuthenticatorConfig) (*Authenticator, error) {
	if cfg.Store == nil {
		return nil, errors.New("set up authentication: no source of roles and passwords was provided")
	}
	a := &Authenticator{directory: cfg.Directory, store: cfg.Store, users: cfg.Users, mockSecret: cfg.MockSecret, hasher: newHasher(0), rand: cfg.Rand}
	if a.rand == nil {
		a.rand = rand.Reader
	}
	if len(a.mockSecret) == 0 {
		a.mockSecret = make([]byte, keyLen)
		if _, err := io.ReadFull(a.rand, a.mockSecret); err != nil {
			return nil, fmt.Errorf("set up authentication: generate the random secret that hides which roles exist: %w", err)
		}
	}
	if cfg.HBA == nil {
		cfg.HBA = DefaultHBA()
	}
	a.SetRules(cfg.HBA, cfg.IdentMap)
	return a, nil
}

// SetRules replaces the HBA rules and user name maps. Exchanges that already exist keep the old rules.
func (a *Authenticator) SetRules(h *HBA, m *IdentMap) { a.rules.Store(&clientRules{hba: h, maps: m}) }

// Prepare returns the Exchange for a new client connection. Call Exchange.Start to begin it.
func (a *Authenticator) Prepare(c ConnInfo) *Exchange {
	x := &Exchange{auth: a, rules: a.rules.Load(), conn: c}
	if a.users != nil {
		x.users = a.users()
	}
	return x
}

// Prompt reports whether the next call to Start or Next is certain to return quickly, without querying a
// server or doing an expensive computation.
func (x *Exchange) Prompt() bool {
	switch x.expect {
	case expectSASLInitial, expectSASLFirst:
		return true
	case expectSASLFinal:
		// The last SCRAM step can block only if the login is about to be denied, because the role may then be
		// looked up again.
		return x.loginDenial() == ""
	case expectNothing:
		return x.startIsNonBlocking()
	case expectPassword, expectMD5:
	}
	return false
}

// startIsNonBlocking reports whether Start can run without blocking. If so, it also stores the matching HBA
// rule in x.Rule, so that Start need not match the rules again.
func (x *Exchange) startIsNonBlocking() bool {
	if !x.fromFile() && (x.current.Fresh == nil || !x.auth.store.fresh(x.current.Asked)) {
		return false
	}
	v := x.rules.hba.visit(context.Background(), x.conn, x.current, Directory{Nearby: x.auth.directory.Nearby})
	v.nonBlocking = true
	rule, err := v.rule()
	if err != nil || rule.ClientCert != ClientCertNone {
		return false
	}
	switch rule.Method {
	case MethodPeer, MethodCert, MethodUnknown: // looking up OS users or applying user name maps may block
		return false
	case MethodTrust, MethodMD5, MethodSCRAM:
		if x.fromFile() {
			var ok bool
			if x.role, ok, _ = x.roleFromFile(rule.Method, false); !ok {
				return false
			}
			break
		}
		// Load the role now. By the time Start runs, its data may have expired, and Start would then block on
		// a query.
		x.role = x.auth.store.storeFresh(x.conn.User, x.current)
	case MethodPassword, MethodLDAP, MethodReject:
	}
	x.Rule = rule
	return true
}

// Concludes reports whether the client's next message may complete the exchange.
func (x *Exchange) Concludes() bool {
	return x.expect == expectSASLFinal || x.expect == expectPassword || x.expect == expectMD5
}

// Know supplies current information about the client's role. It may be called again before each call to Start
// or Next. If the information shows that another role has taken the name in the meantime, the login fails,
// because the password belongs to the earlier role.
func (x *Exchange) Know(now Present) { x.current = now }

// fromFile reports whether the user file, and not the auth query, applies to the client.
func (x *Exchange) fromFile() bool { return x.users.Decides(x.conn.User) }

// loadRole sets x.role to the client's role, unless it is already loaded.
func (x *Exchange) loadRole(ctx context.Context) *Error {
	if x.role.user != "" {
		return nil
	}
	if x.fromFile() {
		var err error
		if x.role, _, err = x.roleFromFile(x.Rule.Method, true); err != nil {
			return internalError("could not compute server key", err)
		}
		return nil
	}
	// While no server responds, a console login uses the last known role data. That data may be stale, so it
	// must not enter the cache, which database logins use too.
	if x.current.Remembered {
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

// authQueryError returns the error for a client whose role could not be looked up. The message distinguishes
// unreachable servers, which is usually temporary, from problems that an operator must fix.
func (x *Exchange) authQueryError(ctx context.Context, err error) *Error {
	if ctx.Err() != nil {
		return contextError(ctx)
	}
	reason := "the auth query failed or timed out"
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
	} else if unverified := x.auth.directory.Unverified; certfile.Rejected(err) || errors.Is(err, ErrNoServer) && unverified != nil && unverified() {
		reason = "the server's certificate fails verification"
	}
	hint := ""
	if _, ok := errors.AsType[*NoAuthQueryError](err); ok {
		// The client is not authenticated, so the server's message goes only to the log.
		reason, hint = "the monitor role cannot run the auth query", "Run the output of pgproxy setup-sql as a superuser, or list the user in auth.user_file."
	} else if restoring := x.auth.directory.Restoring; restoring != nil && restoring() {
		reason, hint = "a restore is under way", cause.RestoreHint
	}
	return &Error{
		Code:    pgerrcode.CannotConnectNow,
		Hint:    hint,
		Message: fmt.Sprintf("pgproxy: cannot look up role \"%s\": %s", x.conn.User, reason),
		Err:     err,
	}
}

// contextError returns the error that PostgreSQL would send for an authentication timeout or a shutdown,
// depending on why ctx ended.
func contextError(ctx context.Context) *Error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return &Error{Code: pgerrcode.QueryCanceled, Message: "canceling authentication due to timeout", Err: context.Cause(ctx)}
	}
	return &Error{Code: pgerrcode.AdminShutdown, Message: "terminating connection due to administrator command", Err: context.Cause(ctx)}
}

// verifier returns the verifier to check the client's password against. If no password can be valid for the
// role, it returns a mock verifier, doomed is true, and why is the reason to log.
func (x *Exchange) verifier() (v Verifier, doomed bool, why string) {
	v, why = x.role.role.password(x.conn.User, time.Now())
	if why != "" {
		if x.fromFile() {
			why = fmt.Sprintf("auth.user_file has no password for user %q", x.conn.User)
		}
		return Verifier{Kind: VerifierSCRAM, SCRAM: mockVerifier(x.auth.mockSecret, x.conn.User)}, true, why
	}
	return v, false, ""
}
