package check

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
)

// checkPart names a part of a check that can succeed or fail by itself. Each other server is a part too. The digit
// orders the defects.
type checkPart string

const (
	partHost    checkPart = "1 host" // Deps.Host
	partLogin   checkPart = "2 login"
	partServer  checkPart = "3 server"
	partMonitor checkPart = "4 monitor"
	partMember  checkPart = "6 member" // Deps.Member
)

func partOfPeer(name string) checkPart { return checkPart("5 " + name) }

// result is the result of one check.
type result struct {
	found map[checkPart][]cluster.Defect
	// undecided has the parts that a busy, full or stopping server has kept from a verdict.
	undecided map[checkPart]bool
	err       error // why the local server could not be queried
}

// defects returns the defects of all parts, except for those named.
func (r *result) defects(except ...checkPart) (all []cluster.Defect) {
	for _, part := range slices.Sorted(maps.Keys(r.found)) {
		if !slices.Contains(except, part) {
			all = append(all, r.found[part]...)
		}
	}
	return all
}

// pass is one comparison of the server with the lists of package readiness. It changes nothing.
type pass struct {
	k        *Keeper
	deps     *Deps
	backends []cluster.Backend
	probed   func() map[string]cluster.Observation
	fresh    bool // the trial start runs even if its inputs are unchanged
	result   result

	// checkServer fills in the remaining fields.
	server               readiness.Server
	values               readiness.Values
	replication, monitor readiness.Role
	roleAtFault          map[string]bool // the roles whose catalog entry explains a refused login
	gainedGroup          bool            // the server's user has a group that pgproxy lacks
	untried              error           // why the trial start has no verdict
}

func (k *Keeper) newPass(backends []cluster.Backend, probed func() map[string]cluster.Observation) *pass {
	// Skip the other DRBD host. It stands for the same server, so there is no streaming replication between the two.
	if k.deps.OnDRBD {
		backends = slices.DeleteFunc(slices.Clone(backends), func(b cluster.Backend) bool { return b.Storage != "" && b.Name != k.deps.Backend })
	}
	c := &pass{
		k: k, deps: &k.deps, backends: backends, probed: probed, roleAtFault: map[string]bool{},
		result: result{found: map[checkPart][]cluster.Defect{}, undecided: map[checkPart]bool{}},
		server: readiness.Server{Name: k.deps.Backend, Others: max(len(backends)-1, 0), OnDRBD: k.deps.OnDRBD},
	}
	c.replication, c.monitor = k.deps.Roles()
	if k.deps.Shared != nil {
		c.server.Shared = k.deps.Shared().Settings()
	}
	for i := range backends {
		if b := &backends[i]; b.Name == k.deps.Backend {
			c.server.Hosts = hostsOf(b.Address, k.deps.Peers.Address(b))
		}
	}
	return c
}

func (c *pass) add(part checkPart, found ...cluster.Defect) {
	if len(found) > 0 {
		c.result.found[part] = append(c.result.found[part], found...)
	}
}

// check checks the server of a running agent. Of the passive host of a DRBD disk, it checks only the programs.
func (k *Keeper) check(ctx context.Context, fresh bool) *result {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	state := k.deps.State()
	c := k.newPass(state.Backends, k.deps.Observations)
	c.fresh = fresh
	passive := state.Passive(k.deps.Backend)
	if c.add(partHost, k.deps.Host(passive)...); passive {
		return &c.result
	}
	return c.run(ctx)
}

// run checks the local server and the logins concurrently, so that it takes no longer than the slowest server.
func (c *pass) run(ctx context.Context) *result {
	var logins sync.WaitGroup
	peers := make([]peerLogins, len(c.backends))
	for i := range c.backends {
		if b := &c.backends[i]; b.Name != c.deps.Backend && b.Status != cluster.StatusDetached && !c.knownSilent(b) {
			logins.Go(func() { peers[i] = c.tryPeer(ctx, b) })
		}
	}
	var monitorErr error
	if c.deps.Login != nil {
		logins.Go(func() { monitorErr = c.deps.Login(ctx) })
	}
	var ofMember []cluster.Defect
	logins.Go(func() { ofMember = c.deps.Member(ctx) })
	limits := c.checkLocal(ctx)
	logins.Wait()
	c.add(partMember, ofMember...)
	c.judgeMonitor(monitorErr)
	for _, p := range peers {
		if p.backend != nil {
			c.judgePeer(p)
		}
	}
	if c.result.err == nil && limits != (datadir.Limits{}) {
		c.add(partServer, c.lowLimits(limits, peers)...)
	}
	return &c.result
}

// knownSilent reports whether the health checks get no response from b, so that a login would only wait for its timeout.
func (c *pass) knownSilent(b *cluster.Backend) bool {
	if c.deps.Observations == nil {
		return false
	}
	o := c.deps.Observations()[b.Name]
	return !o.At.IsZero() && !o.Alive
}

// checkLocal logs in to the local server and checks it. If the server admits no new session, the kept connection of a
// running agent serves instead.
func (c *pass) checkLocal(ctx context.Context) (limits datadir.Limits) {
	var conn query.Conn = c.deps.Server.Conn
	loginCtx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	session, err := c.deps.Server.Connect(loginCtx)
	switch running := c.deps.State != nil; {
	case err == nil:
		defer query.Close(session)
		conn = session
		if text := TooOld(session.PgConn); text != "" { // The queries would fail.
			c.add(partServer, cluster.Defect{Blocks: cluster.AllAbilities, Text: text})
			return limits
		}
	case !running:
		c.result.err = err
		return limits
	default:
		c.judgeOwnLogin(err)
	}
	limits, c.result.err = c.checkServer(ctx, conn)
	switch lockedOut := len(c.result.found[partLogin]) > 0; {
	case c.result.err == nil:
	case lockedOut:
	case mayPass(c.result.err):
		c.result.undecided[partServer] = true
	default:
		c.add(partServer, cluster.Defect{
			Blocks: cluster.AllAbilities, Text: fmt.Sprintf("the agent cannot check the server: %v", c.result.err), Advice: "see the server log of " + c.server.Name,
		})
	}
	return limits
}

// mayPass reports whether a query may have failed only because the server is busy, full or stopping.
func mayPass(err error) bool {
	pg, refused := query.PgError(err)
	if !refused {
		return isUnreachable(err) || errors.Is(err, context.DeadlineExceeded)
	}
	return pgerrcode.IsInsufficientResources(pg.Code) || pgerrcode.IsOperatorIntervention(pg.Code) || pgerrcode.IsTransactionRollback(pg.Code)
}

// lowLimits finds the settings in datadir.StandbyLimits, such as max_connections, that are lower on the local server
// than on another one. The agent raises them when it starts a standby, unless agent.start_command does that.
func (c *pass) lowLimits(own datadir.Limits, peers []peerLogins) (all []cluster.Defect) {
	for i, l := range datadir.StandbyLimits {
		most, on := own[i], ""
		for _, p := range peers {
			if p.limits[i] > most {
				most, on = p.limits[i], p.backend.Name
			}
		}
		if on == "" {
			continue
		}
		d := cluster.Defect{Text: fmt.Sprintf("%s is %d, but %d on %s: a standby must not have a lower value than its primary", l.Name, own[i], most, on)}
		if c.deps.StartCommand && c.values.Configured[l.Name] == c.values.Running[l.Name] {
			d.Blocks, d.Peer, d.Advice = cluster.CanFollow, on, c.server.Set(l.Name, fmt.Sprint(most))
			d.Text = "on " + c.server.Name + ", " + d.Text
		}
		all = append(all, d)
	}
	return all
}

// describeDefect returns the text of a defect for a list that may also be about other servers.
func (k *Keeper) describeDefect(d cluster.Defect) string {
	if d.Peer != "" { // The text names both servers.
		return d.String()
	}
	return k.deps.Backend + ": " + d.String()
}

// describeDefects returns the texts of a check for pgproxy check, which gets those of Config.Lacks with the file.
func (k *Keeper) describeDefects(r *result) (texts []string) {
	for _, d := range r.defects(partHost) {
		texts = append(texts, k.describeDefect(d))
	}
	return texts
}

// Defects checks the server now. Unlike those of Report, the defects are not confirmed by a second check. The error says
// why the server could not be queried.
func (k *Keeper) Defects(ctx context.Context) ([]cluster.Defect, error) {
	r := k.check(ctx, true)
	return r.defects(), r.err
}

// Lacks checks the server now, and describes the defects except those of Deps.Host.
func (k *Keeper) Lacks(ctx context.Context) []string { return k.describeDefects(k.check(ctx, false)) }

// Missing is like Lacks without a cluster state. probed returns the observations of the backends' addresses.
func (k *Keeper) Missing(ctx context.Context, backends []cluster.Backend, probed func() map[string]cluster.Observation) ([]string, error) {
	c := k.newPass(backends, probed)
	c.add(partHost, k.deps.Host(false)...)
	r := c.run(ctx)
	return k.describeDefects(r), r.err
}
