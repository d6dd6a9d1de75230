package watchdog

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

// A guest is a host that is not a member yet, and uses a join token on the members' port (internal/joining/invite).

const (
	maxGuests = 8 // requests of guests that one member handles concurrently
	// readyWait is how long a new cluster may take to elect its leader.
	readyWait = 5 * time.Second
)

// NewToken returns a join token that expires after ttl, and the address at which a host can present it.
func (w *Watchdog) NewToken(ctx context.Context, ttl time.Duration) (t invite.Token, address string, err error) {
	if w.cfg.standalone() {
		return t, "", errors.New("this member is standalone: its configuration has no watchdog section")
	}
	if err := w.awaitReady(ctx); err != nil {
		return t, "", err
	}
	return invite.NewToken(w.deps.Identity.TokenKeys()[0], time.Now().Add(ttl)), w.addressForGuests(), nil
}

// addressForGuests returns this member's address on the servers' network, which every host must reach. It returns the
// first address if the member has no server.
func (w *Watchdog) addressForGuests() string {
	own := w.config().member(w.deps.Name)
	for _, b := range w.State().Backends {
		for _, address := range own.Addresses() {
			host, _, _ := net.SplitHostPort(address)
			if server, _, _ := net.SplitHostPort(b.Address); b.Agent == own.Name && host == server {
				return address
			}
		}
	}
	return own.Address
}

// awaitReady waits until this member has caught up with a leader.
func (w *Watchdog) awaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readyWait)
	defer cancel()
	select {
	case <-w.ready:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w: %s has not caught up with a leader", invite.ErrUnavailable, w.deps.Name)
	}
}

// serveGuest handles the one request on conn. The connection counts as a pending handshake, with the deadline of
// one, until the guest has proved that it has a token. serveGuest then calls onAuthenticated.
func (w *Watchdog) serveGuest(ctx context.Context, conn *tls.Conn, onAuthenticated func()) error {
	token, q, err := invite.Accept(conn, w.deps.Identity.TokenKeys())
	if err != nil {
		return err
	}
	select {
	case w.guestSlots <- struct{}{}:
		defer func() { <-w.guestSlots }()
	default:
		return invite.Respond(conn, invite.Offer{}, fmt.Errorf("%w: too many hosts are joining", invite.ErrUnavailable))
	}
	onAuthenticated()
	if err := conn.SetDeadline(time.Now().Add(invite.HandleTimeout)); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, invite.HandleTimeout-handshakeTimeout) // leaves time for the response
	defer cancel()
	offer, err := w.handleGuest(ctx, token, q)
	switch {
	case err != nil && w.guestWarnings.Count("") > 0:
		w.log.Warn("watchdog: refused a request with a join token", "from", conn.RemoteAddr().String(), "err", err)
	case err == nil && q.Operation == invite.OpClaim:
		w.log.Info("watchdog: sent the configuration and the secrets to a joining host", "host", q.Host.Name, "from", conn.RemoteAddr().String())
	}
	return invite.Respond(conn, offer, err)
}

func (w *Watchdog) handleGuest(ctx context.Context, token invite.Token, q invite.Request) (invite.Offer, error) {
	if err := checkGuest(q); err != nil {
		return invite.Offer{}, err
	}
	if err := w.awaitReady(ctx); err != nil {
		return invite.Offer{}, err
	}
	claim := cluster.Claim{
		Token: token.ID(), Host: q.Host.Name, Key: fmt.Sprintf("%x", sha256.Sum256([]byte(q.Host.Key))),
		Expires: token.Expires(), Until: token.Expires().Add(invite.ResumeTime),
	}
	command := cluster.Command{Kind: cluster.KindClaim, At: time.Now(), Claim: &claim}
	if _, err := cluster.Apply(*w.State(), command); err != nil {
		return invite.Offer{}, w.explainClaim(claim, err)
	}
	preview, err := w.preview(ctx, q.Host, claim)
	if err != nil {
		return invite.Offer{}, err
	}
	offer := invite.Offer{Preview: preview}
	if q.Operation != invite.OpAdmit && w.deps.Offer != nil {
		if err := w.deps.Offer(ctx, q.Host, &offer); err != nil {
			return invite.Offer{}, err
		}
	}
	if q.Operation == invite.OpPreview {
		return invite.Offer{Preview: offer.Preview}, nil
	}
	// This member's state may be stale. Only the Raft log decides which host has the token.
	if _, err := w.Propose(ctx, command); err != nil {
		return invite.Offer{}, w.explainClaim(claim, err)
	}
	if q.Operation == invite.OpAdmit {
		return invite.Offer{}, w.admitGuest(ctx, Member{Name: q.Host.Name, Address: q.Host.Address, Witness: q.Host.Witness})
	}
	return offer, nil
}

// checkGuest returns an error if a request is malformed.
func checkGuest(q invite.Request) error {
	h := q.Host
	switch {
	case !slices.Contains([]invite.Operation{invite.OpPreview, invite.OpClaim, invite.OpAdmit}, q.Operation):
		return fmt.Errorf("unknown operation %.20q", q.Operation)
	case strings.ContainsFunc(h.Name+h.Address, unicode.IsControl):
		return errors.New("the host's name or address contains control characters")
	case q.Operation != invite.OpPreview && len(h.Key) < identity.MinSecret:
		return errors.New("the host's key is missing or too short")
	case q.Operation == invite.OpAdmit:
		return checkMember(h.Name, h.Address)
	}
	return checkName(h.Name)
}

// explainClaim converts the error of a KindClaim command into one for the guest.
func (w *Watchdog) explainClaim(c cluster.Claim, err error) error {
	const advice = "run pgproxy token on a member for a new one"
	switch {
	case errors.Is(err, cluster.ErrExpired):
		return fmt.Errorf("%w (at %s UTC): %s", invite.ErrExpired, c.Expires.Format(time.DateTime), advice)
	case errors.Is(err, cluster.ErrClaimed):
		by := "another host"
		if old := w.State().Claim(c.Token); old != nil {
			by = "a host named " + old.Host
		}
		return fmt.Errorf("%w by %s: %s", invite.ErrUsed, by, advice)
	}
	return fmt.Errorf("%w: %w", invite.ErrUnavailable, err)
}

// preview describes the members and the cluster state. It returns an error if the guest's name or address belongs
// to another host.
func (w *Watchdog) preview(ctx context.Context, h invite.Host, claim cluster.Claim) (invite.Preview, error) {
	s, status := w.State(), w.Status(ctx)
	p := invite.Preview{Member: w.deps.Name, Primary: s.Primary, SystemID: s.SystemID, Expires: claim.Expires, Resumed: s.Claim(claim.Token) != nil}
	// A host that has claimed this or an earlier token may be the running member itself.
	known := slices.ContainsFunc(s.Claims, claim.SameHost)
	for _, m := range status.Members {
		p.Members = append(p.Members, invite.Member{Name: m.Name, Address: m.Address, Witness: m.Witness, State: string(m.State)})
		switch {
		case m.State == StateUnknown:
			return p, fmt.Errorf("%w: %w", invite.ErrUnavailable, ErrNoLeader)
		case m.State == StateNoMember:
		case m.Name != h.Name && m.Address == h.Address:
			return p, fmt.Errorf("%s is the address of member %s: join under that name, or remove that member first", h.Address, m.Name)
		case m.Name != h.Name:
		case m.State == StateLost && !w.namesakeResponds(ctx, h.Name, ""):
			p.Replaces = true
		case !known:
			return p, fmt.Errorf("%s: %w", h.Name, invite.ErrNameTaken)
		}
	}
	for _, b := range s.Backends {
		p.Backends = append(p.Backends, invite.Backend{Name: b.Name, Address: b.Address, Agent: b.Agent, Storage: b.Storage})
		if b.Name == s.Primary {
			p.PrimaryAddress = b.Address
		}
	}
	for _, a := range s.Addresses {
		p.VIPs = append(p.VIPs, a.Address)
	}
	return p, nil
}

// namesakeResponds reports whether a Raft server of the named member, other than the one with the ID except,
// responds to a call. A new leader needs this, because it has not heard from any member yet.
func (w *Watchdog) namesakeResponds(ctx context.Context, name, except string) bool {
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	for _, s := range w.node.Load().servers() {
		var h memberInfo
		if nameOf(s.ID) == name && string(s.ID) != except && w.caller.call(ctx, s.Address, "hello", helloRequest{}, &h) == nil && h.ID == string(s.ID) {
			return true
		}
	}
	return false
}

// admitGuest asks the leader to make a guest a member.
func (w *Watchdog) admitGuest(ctx context.Context, m Member) error {
	_, err := callLeaderWithRetry(ctx, w, "admit", m, func(ctx context.Context, l *leadership) (struct{}, error) {
		return struct{}{}, l.admit(ctx, m)
	})
	if err != nil && !errors.Is(err, invite.ErrNameTaken) && !errors.Is(err, errNotEmpty) {
		return fmt.Errorf("%w: %w", invite.ErrUnavailable, err)
	}
	return err
}

// admit is like add, but succeeds if the host already is a member, and never replaces a running member.
func (l *leadership) admit(ctx context.Context, m Member) error {
	l.admitting.Lock()
	defer l.admitting.Unlock()
	hello, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	var h memberInfo
	if err := l.w.caller.call(hello, serverAddress(m.Name, m.Address), "hello", helloRequest{}, &h); err != nil {
		return fmt.Errorf("leader %s cannot reach %s at %s: %w", l.w.deps.Name, m.Name, m.Address, err)
	}
	if l.activeNamesake(m.Name, h.ID) || l.w.namesakeResponds(ctx, m.Name, h.ID) {
		return fmt.Errorf("%s: %w", m.Name, invite.ErrNameTaken)
	}
	if err := l.add(ctx, m); !errors.Is(err, errAlreadyMember) {
		return err
	}
	return nil
}

// activeNamesake reports whether a Raft server other than id has recently asked for a lease under the given name.
func (l *leadership) activeNamesake(name, id string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	h := l.mu.members[name]
	return h != nil && h.id != id && time.Since(h.lastRequestAt) < l.w.timers.Disconnected()
}
