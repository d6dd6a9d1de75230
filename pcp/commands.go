package pcp

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// maxWait is the longest time that promote can be asked to wait for transactions.
const maxWait = 24 * time.Hour

// maxExpected is the longest planned duration that detach and pause accept.
const maxExpected = 366 * 24 * time.Hour

// maxName is the maximum length of a name or address in a request, in bytes.
const maxName = 255

type nodeRequest struct {
	Node    string `json:"node"`
	InPlace bool   `json:"in_place,omitempty"`
	// FromPrimary makes recover use pg_basebackup although the host has agent.rebuild_command.
	FromPrimary bool `json:"from_primary,omitempty"`
	// Wait is how many seconds promote waits for long transactions on the primary.
	Wait float64 `json:"wait_seconds,omitempty"`
	// AcceptLoss allows promote to replace a lost primary with a standby that may be missing acknowledged
	// commits.
	AcceptLoss bool `json:"accept_loss,omitempty"`
	// HostOff confirms that the lost primary's host is off. AcceptLoss needs it to return to an old major version.
	HostOff bool `json:"host_off,omitempty"`
	// LoseSlots lets promote switch over at once, although logical slots have no ready copy.
	LoseSlots bool `json:"lose_slots,omitempty"`
	// LoseUnlogged lets promote switch over although that empties unlogged tables.
	LoseUnlogged bool `json:"lose_unlogged,omitempty"`
	// AcceptPause lets promote switch over however long writes would wait.
	AcceptPause bool `json:"accept_pause,omitempty"`
	// AcceptDefects lets promote switch over although a server could not follow or start again.
	AcceptDefects bool `json:"accept_defects,omitempty"`
	// For is the planned duration of a detach, in seconds.
	For float64 `json:"for_seconds,omitempty"`
	// IfNeeded lets attach, detach, promote and recover succeed if the server is already in the requested state.
	IfNeeded bool `json:"if_needed,omitempty"`
	// DryRun makes promote and recover stop after their checks.
	DryRun bool `json:"dry_run,omitempty"`
}

type failoverRequest struct {
	On *bool `json:"on"`
}

type memberRequest struct {
	Name    string `json:"name"`
	Address string `json:"address,omitempty"`
	Witness bool   `json:"witness,omitempty"`
}

type addressRequest struct {
	Address string `json:"address"`
	Member  string `json:"member"`
	// IfNeeded lets the command succeed if Member already holds the address.
	IfNeeded bool `json:"if_needed,omitempty"`
}

// decodeNodeRequest decodes and validates a command for one backend. It fails if the backend does not exist
// or an option does not apply to the command.
func (s *Server) decodeNodeRequest(r *request) (nodeRequest, error) {
	var o nodeRequest
	if err := r.decode(&o); err != nil {
		return o, err
	}
	if err := checkName("node", o.Node); err != nil {
		return o, err
	}
	if o.InPlace && r.verb != "recover" {
		return o, httpErrorf(http.StatusBadRequest, "in_place is only valid for recover")
	}
	if o.FromPrimary && r.verb != "recover" {
		return o, httpErrorf(http.StatusBadRequest, "from_primary is only valid for recover")
	}
	if o.Wait != 0 && r.verb != "promote" || o.Wait < 0 || o.Wait > maxWait.Seconds() {
		return o, httpErrorf(http.StatusBadRequest, "invalid wait_seconds %g: must be 0 to %g, and is only valid for promote", o.Wait, maxWait.Seconds())
	}
	if o.AcceptLoss && (r.verb != "promote" || o.Wait != 0) {
		return o, httpErrorf(http.StatusBadRequest, "accept_loss is only valid for promote, and not together with wait_seconds")
	}
	if o.HostOff && !o.AcceptLoss {
		return o, httpErrorf(http.StatusBadRequest, "host_off is only valid together with accept_loss")
	}
	if (o.LoseSlots || o.LoseUnlogged) && r.verb != "promote" {
		return o, httpErrorf(http.StatusBadRequest, "lose_slots and lose_unlogged are only valid for promote")
	}
	if (o.AcceptPause || o.AcceptDefects) && r.verb != "promote" && r.verb != "promote/prepare" {
		return o, httpErrorf(http.StatusBadRequest, "accept_pause and accept_defects are only valid for promote")
	}
	if o.For != 0 && r.verb != "detach" {
		return o, httpErrorf(http.StatusBadRequest, "for_seconds is only valid for detach")
	}
	if o.IfNeeded && !slices.Contains([]string{"attach", "detach", "promote", "recover"}, r.verb) {
		return o, httpErrorf(http.StatusBadRequest, "if_needed is only valid for attach, detach, promote and recover")
	}
	if r.dryRun = o.DryRun; o.DryRun && r.verb != "promote" && r.verb != "recover" {
		return o, httpErrorf(http.StatusBadRequest, "dry_run is only valid for promote and recover")
	}
	state := s.deps.Cluster.State()
	if state.Backend(o.Node) != nil {
		return o, nil
	}
	return o, unknownServer(state, o.Node)
}

// unknownServer returns the error for an unknown server name. It lists the existing servers.
func unknownServer(state *cluster.State, name string) error {
	var names []string
	for i := range state.Backends {
		names = append(names, state.Backends[i].Name)
	}
	return conflict("unknown server %q; the servers are %s", name, strings.Join(names, ", "))
}

// expectedEnd returns the time at which a detach or pause with the given planned duration should end. It
// returns the zero time if seconds is 0.
func expectedEnd(seconds float64) (time.Time, error) {
	if seconds == 0 {
		return time.Time{}, nil
	}
	if seconds < 0 || seconds > maxExpected.Seconds() {
		return time.Time{}, httpErrorf(http.StatusBadRequest, "invalid for_seconds %g: must be 0 to %g", seconds, maxExpected.Seconds())
	}
	return time.Now().Add(time.Duration(seconds * float64(time.Second))).UTC().Round(0), nil
}

// checkName validates a name or address from a request. The value must be short and printable because it
// appears in logs and on terminals.
func checkName(field, value string) error {
	if value == "" || len(value) > maxName {
		return httpErrorf(http.StatusBadRequest, "%s is %d bytes long, but must be 1 to %d", field, len(value), maxName)
	}
	if strings.ContainsFunc(value, func(c rune) bool { return !strconv.IsPrint(c) }) {
		return httpErrorf(http.StatusBadRequest, "%s %q contains unprintable characters", field, value)
	}
	return nil
}

// ordered returns the cause of the changes that the request makes.
func (r *request) ordered() *cause.Cause { return &cause.Cause{Code: cause.Ordered, Operator: r.by} }

// propose submits c to the Raft log. It first applies c to this member's cluster state, so an invalid command
// is rejected with its reason without contacting the leader. changed is false if c would have no effect, in
// which case nothing is submitted.
func (s *Server) propose(ctx context.Context, r *request, c cluster.Command) (next cluster.State, changed bool, err error) {
	c.At = time.Now()
	c.Cause = r.ordered()
	state := s.deps.Cluster.State()
	c = c.For(state)
	tried, err := cluster.Apply(*state, c)
	if err != nil {
		if inner := errors.Unwrap(err); inner != nil {
			err = inner // drop the prefix that names the command
		}
		return cluster.State{}, false, conflict("%w", err)
	}
	if tried.Epoch == state.Epoch && !r.dryRun {
		return *state, false, nil
	}
	if err := s.requireQuorum(ctx); err != nil {
		return cluster.State{}, false, err
	}
	if r.dryRun {
		return *state, false, errDryRun
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	next, err = s.deps.Cluster.Propose(ctx, c)
	if errors.Is(err, context.DeadlineExceeded) {
		return next, false, httpErrorf(http.StatusGatewayTimeout,
			"no response from the leader within %v; the command may still have been applied, see pgproxy events", commandTimeout)
	}
	if err != nil {
		return next, false, fmt.Errorf("the command failed: %w", err)
	}
	r.proposed = true
	return next, true, nil
}

// refused reports whether a command has failed, and is known not to have been applied.
func refused(err error) bool { return err != nil && statusOf(err) != http.StatusGatewayTimeout }

func (s *Server) attach(ctx context.Context, r *request) error {
	o, err := s.decodeNodeRequest(r)
	if err != nil {
		return err
	}
	attached := func() bool {
		b := s.deps.Cluster.State().Backend(o.Node)
		return b != nil && b.Status != cluster.StatusDetached
	}
	if b := s.deps.Cluster.State().Backend(o.Node); b != nil && b.AwaitsRebuild() && !o.IfNeeded {
		return conflict("%s has status %s and must be rebuilt: run pgproxy recover %s", b.Name, b.Status, b.Name)
	}
	// The check follows the command, because another request may attach the server at the same time.
	if _, _, err = s.propose(ctx, r, cluster.Command{Kind: cluster.KindAttach, Backend: o.Node}); refused(err) && o.IfNeeded && attached() {
		return r.out.endReached(true, "%s is already attached", o.Node)
	} else if err != nil {
		return err
	}
	return r.out.end("%s is attached and will be used as soon as it passes the health checks", o.Node)
}

func (s *Server) detach(ctx context.Context, r *request) error {
	o, err := s.decodeNodeRequest(r)
	if err != nil {
		return err
	}
	expected, err := expectedEnd(o.For)
	if err != nil {
		return err
	}
	// A failover or switchover keeps waiting for its chosen standby even if that standby cannot be promoted,
	// because it may hold acknowledged commits. Detaching that standby tells the operation to give up on it.
	if state := s.deps.Cluster.State(); state.Operation != nil && state.Operation.Candidate == o.Node && s.cannotBePromoted(ctx, state) {
		if _, _, err := s.propose(ctx, r, cluster.Command{Kind: cluster.KindAbandon, Backend: o.Node, Expect: state.Epoch}); err != nil {
			return err
		}
	}
	_, changed, err := s.propose(ctx, r, cluster.Command{Kind: cluster.KindDetach, Backend: o.Node, Until: expected})
	if err != nil {
		return err
	}
	if !changed {
		return r.out.endReached(o.IfNeeded, "%s is already detached", o.Node)
	}
	s.awaitHandOver(ctx, o.Node)
	return r.out.end("%s is detached", o.Node)
}

// handOverWait limits awaitHandOver, which usually takes less than a second.
const handOverWait = 3 * time.Second

// awaitHandOver waits until a failover no longer needs a detached standby, whose server the operator may stop next.
func (s *Server) awaitHandOver(ctx context.Context, standby string) {
	for deadline := time.Now().Add(handOverWait); s.deps.Cluster.State().HandsOver(standby) && time.Now().Before(deadline); {
		if !sleep.For(ctx, handOverWait/100) {
			return
		}
	}
}

// cannotBePromoted reports whether the standby that the current failover or switchover is promoting is down,
// or its agent has reported a failure in this operation.
func (s *Server) cannotBePromoted(ctx context.Context, state *cluster.State) bool {
	b := state.Backend(state.Operation.Candidate)
	if b.Status == cluster.StatusDown {
		return true
	}
	reports, err := s.deps.Reports(ctx)
	l := agentReport(reports, b.Agent, b.Name)
	return err == nil && l != nil && l.Operation == state.Operation.ID && l.Failed != ""
}

func (s *Server) failover(ctx context.Context, r *request) error {
	var o failoverRequest
	if err := r.decode(&o); err != nil {
		return err
	}
	if o.On == nil {
		return httpErrorf(http.StatusBadRequest, "the field on is missing")
	}
	if s.deps.Patroni && !*o.On {
		return usePatroni("pause")
	}
	word := map[bool]string{false: "off", true: "on"}[*o.On]
	_, changed, err := s.propose(ctx, r, cluster.Command{Kind: cluster.KindSetFailover, Off: !*o.On})
	if err != nil {
		return err
	}
	if !changed {
		return r.out.endUnchanged("failover was already %s", word)
	}
	w := Watchdog{Failover: *o.On, External: !s.deps.Cluster.State().FailsOver(s.deps.Managed), Patroni: s.deps.Patroni}
	return r.out.end("failover is %s", w.FailoverText())
}

// usePatroni returns the error for a command that Patroni must carry out.
func usePatroni(command string) error {
	return conflict("Patroni manages the servers: use patronictl %s", command)
}

func (s *Server) addMember(ctx context.Context, r *request) error {
	var o memberRequest
	if err := r.decode(&o); err != nil {
		return err
	}
	if err := errors.Join(checkName("name", o.Name), checkName("address", o.Address)); err != nil {
		return httpErrorf(http.StatusBadRequest, "%v", err)
	}
	if host, port, err := net.SplitHostPort(o.Address); err != nil || host == "" || host == "*" || !isPort(port) {
		return httpErrorf(http.StatusBadRequest, "address %q is not host:port", o.Address)
	}
	for _, m := range s.members() {
		switch {
		case m.Name != o.Name && m.Address == o.Address:
			return conflict("%s is the address of member %s", o.Address, m.Name)
		case m.Name == o.Name && m.Address == o.Address && (m.State == stateLeader || m.State == stateFollower):
			return conflict("%s is already a member", o.Name)
		}
	}
	err := s.changeMembership(ctx, func(ctx context.Context) error { return s.deps.AddMember(ctx, o.Name, o.Address, o.Witness) })
	if err != nil {
		return err
	}
	kind := "a member"
	if o.Witness {
		kind = "a witness"
	}
	return r.out.end("%s is %s", o.Name, kind)
}

func (s *Server) removeMember(ctx context.Context, r *request) error {
	var o memberRequest
	if err := r.decode(&o); err != nil {
		return err
	}
	if err := checkName("name", o.Name); err != nil {
		return err
	}
	members := s.members()
	if !hasMember(members, o.Name) {
		return unknownMember(members, o.Name)
	}
	if len(members) == 1 {
		return conflict("cannot remove %s: it is the only member", o.Name)
	}
	before := s.deps.Cluster.State()
	if err := s.changeMembership(ctx, func(ctx context.Context) error { return s.deps.RemoveMember(ctx, o.Name) }); err != nil {
		return err
	}
	// Clear the problems that the removed member had reported, because it can no longer do so itself.
	for _, p := range s.deps.Cluster.State().Problems {
		if p.Member != o.Name {
			continue
		}
		if _, _, err := s.propose(ctx, r, cluster.Command{Kind: cluster.KindFault, Member: p.Member, Problem: p.Kind, Off: true}); err != nil {
			return fmt.Errorf("%s was removed, but its problems could not be cleared from pgproxy status: %w", o.Name, err)
		}
	}
	return r.out.end("%s was removed from the cluster%s", o.Name, afterRemoval(before, o.Name))
}

// afterRemoval tells the operator what happens to the backend of a removed member. It returns "" if there is none.
func afterRemoval(s *cluster.State, member string) string {
	switch b := s.BackendOf(member); {
	case b == nil:
		return ""
	case s.PublishesHosts() && b.Storage == "":
		return fmt.Sprintf(", with backend %s; files that still list them need no change. Stop that server, so that its replication slots are dropped", b.Name)
	default:
		return fmt.Sprintf("; backend %s remains until you delete it from the files that list it", b.Name)
	}
}

// changeMembership calls change with a timeout, after checking that a majority of the members is connected.
func (s *Server) changeMembership(ctx context.Context, change func(context.Context) error) error {
	if err := s.requireQuorum(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	if err := change(ctx); err != nil {
		return fmt.Errorf("the command failed: %w", err)
	}
	return nil
}

// members returns the members of the cluster, excluding those that are only listed in a configuration file.
func (s *Server) members() []MemberStatus {
	return slices.DeleteFunc(slices.Clone(s.deps.Watchdog().Members), func(m MemberStatus) bool { return m.State == stateNotMember })
}

// unknownMember returns the error for an unknown member name. It lists the existing members.
func unknownMember(members []MemberStatus, name string) error {
	var names []string
	for _, m := range members {
		names = append(names, m.Name)
	}
	return conflict("unknown member %q; the members are %s", name, strings.Join(names, ", "))
}

func hasMember(members []MemberStatus, name string) bool {
	return slices.ContainsFunc(members, func(m MemberStatus) bool { return m.Name == name })
}

func isPort(s string) bool {
	n, err := strconv.ParseUint(s, 10, 16)
	return err == nil && n > 0
}

func (s *Server) moveAddress(ctx context.Context, r *request) error {
	var o addressRequest
	if err := r.decode(&o); err != nil {
		return err
	}
	if err := errors.Join(checkName("address", o.Address), checkName("member", o.Member)); err != nil {
		return httpErrorf(http.StatusBadRequest, "%v", err)
	}
	address, err := s.checkMove(ctx, o)
	if err != nil {
		return err
	}
	if a := s.deps.Cluster.State().Address(address); a != nil && a.Holder != o.Member {
		s.drainAddress(ctx, *a)
	}
	_, changed, err := s.propose(ctx, r, cluster.Command{Kind: cluster.KindHold, Address: address, Member: o.Member})
	if err != nil {
		return err
	}
	if !changed {
		return r.out.endReached(o.IfNeeded, "%s already holds %s", o.Member, address)
	}
	return r.out.end("%s is moving to %s", address, o.Member)
}

// MaxMoveDrain limits the wait for transactions before an operator's move of a virtual IP, so that the command
// completes before its client gives up.
const MaxMoveDrain = 15 * time.Second

// drainAddress asks the holder of a virtual IP to let the transactions on it finish. It ignores errors, because
// the address must also move if the holder is unreachable.
func (s *Server) drainAddress(ctx context.Context, a cluster.Address) {
	if s.deps.DrainAddress == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, MaxMoveDrain+time.Second)
	defer cancel()
	if a.Holder == s.deps.Member {
		s.deps.DrainAddress(ctx, a.Address)
	} else if why, known := s.deps.otherMembers(ctx)[a.Holder]; known && why == nil {
		_ = s.deps.callMember(ctx, a.Holder, "drain", a.Address, new(any))
	}
}

// checkMove checks that the member can hold the virtual IP (rule S8 in docs/dev/safety.md). It returns the
// address with its prefix length, which the operator may omit.
func (s *Server) checkMove(ctx context.Context, o addressRequest) (string, error) {
	address := ""
	var addresses []string
	for _, a := range s.deps.Cluster.State().Addresses {
		addresses = append(addresses, a.Address)
		bare, _, _ := strings.Cut(a.Address, "/")
		if a.Address == o.Address || bare == o.Address {
			address = a.Address
		}
	}
	if address == "" {
		return "", conflict("unknown virtual IP %q; the virtual IPs are: %s", o.Address, strings.Join(addresses, ", "))
	}
	if !hasMember(s.members(), o.Member) {
		return "", unknownMember(s.members(), o.Member)
	}
	reports, err := s.deps.awaitReports(ctx)
	if err != nil {
		return "", err
	}
	report, ok := reports[o.Member]
	switch {
	case !ok:
		return "", conflict("%s is not connected to the leader", o.Member)
	case report.Witness:
		return "", conflict("%s is a witness and cannot hold a virtual IP", o.Member)
	}
	lacksInterface := slices.IndexFunc(report.AddressFaults, func(f cluster.AddressFault) bool { return f.Kind == diagnosis.NoInterface })
	for _, l := range report.Links {
		switch {
		case l.Address != address:
		case l.Replication:
			return "", conflict("%s is the virtual IP for replication and always stays on the primary's host", address)
		case !l.Carrier && l.Hardware == "" && lacksInterface >= 0:
			return "", conflict("%s: %s", o.Member, diagnosis.AddressFault(diagnosis.NoInterface, report.AddressFaults[lacksInterface].Detail))
		case !l.Carrier:
			return "", conflict("%s has no carrier on the interface of %s", o.Member, address)
		case !l.Gateway:
			return "", conflict("%s cannot reach any address in vip.check", o.Member)
		case l.Failed:
			return "", conflict("%s has failed to add %s to its interface within the last minute, so the leader would move it away again; "+
				"repeat the command in a minute", o.Member, address)
		default:
			return address, s.checkKeeps(reports, o.Member, address)
		}
	}
	return "", conflict("the configuration of %s does not contain the virtual IP %s", o.Member, address)
}

// checkKeeps returns an error if the leader would take a virtual IP away from the member again, because that member
// serves no clients. The move would only disconnect the clients of the current holder.
func (s *Server) checkKeeps(reports cluster.Reports, member, address string) error {
	state := s.deps.Cluster.State()
	if a := state.Address(address); a != nil && a.Holder == member {
		return nil
	}
	if reports[member].Leaving {
		return conflict("%s is stopping", member)
	}
	if why := whyBlocked(reports, member); why != "" {
		return conflict("%s; see pgproxy status", why)
	}
	if why := reports.CannotServe(member, time.Now(), state.Timers().GiveUp()); why != "" {
		return conflict("%s cannot serve clients: %s", member, why)
	}
	return nil
}

// reports fetches the members' reports from the leader and drops those older than timing.IgnoredReport.
func (d *Deps) reports(ctx context.Context) (map[string]cluster.Reported, error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	reports, err := d.Reports(ctx)
	if err != nil {
		return nil, httpErrorf(http.StatusServiceUnavailable, "fetch the members' reports from the leader: %v", err)
	}
	now := time.Now()
	maps.DeleteFunc(reports, func(_ string, r cluster.Reported) bool { return now.Sub(r.At) > timing.IgnoredReport })
	return reports, nil
}

func (s *Server) stop(_ context.Context, r *request) error {
	if err := r.decode(&struct{}{}); err != nil {
		return err
	}
	defer s.deps.Stop()
	return r.out.end("%s is shutting down", s.deps.Member)
}
