package watchdog

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

// loopbackGroup is a group that uses real time, and TCP on loopback addresses of its own.
type loopbackGroup struct {
	*group
	prefix string
	hosts  int
}

func newLoopbackGroup(t *testing.T, names ...string) *loopbackGroup {
	g := &loopbackGroup{group: newGroup(t), prefix: fmt.Sprintf("127.%d.%d.", 100+rand.N(100), rand.N(256))}
	for _, name := range names {
		h := g.newHost(name)
		g.cfg.Members = append(g.cfg.Members, Member{Name: name, Address: h.Address})
		g.add(name, name)
	}
	g.start()
	g.until("all members are ready", func() bool { return !slices.ContainsFunc(g.running(), func(m *member) bool { return !isReady(m) }) })
	return g
}

func (g *loopbackGroup) newHost(name string) invite.Host {
	g.hosts++
	return invite.Host{Name: name, Key: invite.NewHostKey(), Address: fmt.Sprint(g.prefix, g.hosts, ":19000")}
}

func (g *loopbackGroup) add(key, name string) *member {
	m := &member{g: g.group, name: name, dir: filepath.Join(memoryDir(g.t), name)}
	m.before = func(w *Watchdog) { w.dialer, w.listenPort = new(net.Dialer).DialContext, new(net.ListenConfig).Listen }
	m.deps.Offer = func(_ context.Context, _ invite.Host, o *invite.Offer) error {
		o.Config = invite.File{Path: "/secret", Content: secret}
		return nil
	}
	g.members[key] = m
	return m
}

// startGuest starts a member whose configuration lists only itself.
func (g *loopbackGroup) startGuest(h invite.Host) *member {
	m := g.add(h.Address, h.Name)
	m.deps.Witness = h.Witness
	m.tune = func(c *Config) {
		c.Bootstrap, c.Members = false, []Member{{Name: h.Name, Address: h.Address, Witness: h.Witness}}
	}
	m.start()
	return m
}

func (g *loopbackGroup) token(ttl time.Duration) invite.Token {
	g.t.Helper()
	token, _, err := g.members["h1"].NewToken(g.t.Context(), ttl)
	if err != nil {
		g.t.Fatal(err)
	}
	return token
}

// try sends a request to a member, and repeats it while the cluster is unavailable.
func (g *loopbackGroup) try(via string, token invite.Token, op invite.Operation, h invite.Host) (err error) {
	c, err := invite.NewClient(g.cfg.member(via).Address, token.Text())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(g.t.Context(), time.Minute)
	defer cancel()
	for err = invite.ErrUnavailable; errors.Is(err, invite.ErrUnavailable) && ctx.Err() == nil; {
		switch op {
		case invite.OpPreview:
			_, err = c.Preview(ctx, h)
		case invite.OpAdmit:
			err = c.Admit(ctx, h)
		case invite.OpClaim:
			var o *invite.Offer
			if o, err = c.Claim(ctx, h); err == nil && !slices.Equal(o.Config.Content, secret) {
				return errors.New("the offer is empty")
			}
		}
	}
	return err
}

func (g *loopbackGroup) expect(want error, via string, token invite.Token, op invite.Operation, h invite.Host) {
	g.t.Helper()
	if err := g.try(via, token, op, h); !errors.Is(err, want) {
		g.t.Fatalf("%s of %s through %s: got %v, want %v", op, h.Name, via, err, want)
	}
}

func TestTokenAdmitsOneHost(t *testing.T) {
	t.Parallel()
	g := newLoopbackGroup(t, "h1", "h2", "h3")
	g.leader()
	token, foreign := g.token(time.Hour), invite.NewToken([]byte("another cluster"), time.Now().Add(time.Hour))
	rivals := []invite.Host{g.newHost("h4"), g.newHost("h4"), g.newHost("h5")}
	for _, op := range []invite.Operation{invite.OpPreview, invite.OpClaim, invite.OpAdmit} {
		g.expect(invite.ErrUnproven, "h2", foreign, op, rivals[0])
		g.expect(invite.ErrExpired, "h2", g.token(-time.Second), op, rivals[0])
		g.expect(invite.ErrNameTaken, "h2", token, op, g.newHost("h3"))
	}
	g.expect(nil, "h3", token, invite.OpPreview, g.newHost("h9"))

	winners := make(chan *invite.Host)
	for i, h := range rivals {
		go func() {
			err := g.try(fmt.Sprint("h", i+1), token, invite.OpClaim, h)
			if err == nil {
				winners <- &h
				return
			}
			if !errors.Is(err, invite.ErrUsed) {
				t.Errorf("claim of %s: %v", h.Name, err)
			}
			winners <- nil
		}()
	}
	won := slices.DeleteFunc([]*invite.Host{<-winners, <-winners, <-winners}, func(h *invite.Host) bool { return h == nil })
	if len(won) != 1 {
		t.Fatalf("%d hosts have claimed one token", len(won))
	}
	winner := *won[0]
	if state, err := cluster.EncodeState(*g.leader().State()); err != nil || strings.Contains(string(state), winner.Key) || strings.Contains(string(state), token.Text()) {
		t.Errorf("the state holds a secret: %s, %v", state, err)
	}

	// The claim survives the loss of the leader, and its restart.
	old := g.leader()
	old.stop()
	g.next(old)
	old.start()
	g.until("the old leader is back", func() bool { return isReady(old) })
	g.expect(invite.ErrUsed, old.name, token, invite.OpClaim, g.newHost(winner.Name))
	g.expect(nil, old.name, token, invite.OpClaim, winner)
	guest := g.startGuest(winner)
	for _, via := range []string{"h1", "h2", "h3"} {
		g.expect(nil, via, token, invite.OpAdmit, winner)
	}
	g.until("the guest votes", func() bool { return isReady(guest) && len(guest.Voters()) == 4 })
}

func TestTokenReplacesOnlyALostMember(t *testing.T) {
	t.Parallel()
	g := newLoopbackGroup(t, "h1")
	g.leader()
	// Two hosts claim the name h3 with different tokens while it is free.
	h2, first, second := g.newHost("h2"), g.newHost("h3"), g.newHost("h3")
	first.Witness = true
	token := g.token(time.Hour)
	g.expect(nil, "h1", token, invite.OpClaim, second)
	var running *member
	for _, h := range []invite.Host{h2, first} {
		running = g.startGuest(h)
		g.expect(nil, "h1", g.token(time.Hour), invite.OpAdmit, h)
	}
	replacement := g.startGuest(second)
	g.expect(invite.ErrNameTaken, "h1", token, invite.OpAdmit, second)
	running.stop()
	g.until("h3 is lost", func() bool { return g.leader().Status(t.Context()).Members[2].State == StateLost })
	g.expect(nil, "h1", token, invite.OpAdmit, second)
	g.until("the replacement votes", func() bool { return isReady(replacement) && len(replacement.Voters()) == 3 })
}

func TestGuestsAreNotMembers(t *testing.T) {
	t.Parallel()
	g := newLoopbackGroup(t, "h1")
	g.leader()
	dial := func(protocols ...string) *tls.Conn {
		c, err := tls.Dial("tcp", g.cfg.Members[0].Address, &tls.Config{NextProtos: protocols, InsecureSkipVerify: true})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	for _, protocols := range [][]string{{invite.Protocol}, {invite.Protocol, protocolCall}, {protocolCall, invite.Protocol}} {
		c := dial(protocols...)
		io.WriteString(c, "POST /hello HTTP/1.0\r\nHost: h1\r\nContent-Length: 2\r\n\r\n{}")
		if got, _ := io.ReadAll(c); strings.Contains(string(got), "HTTP") {
			t.Errorf("a client of %v without a certificate got %q", protocols, got)
		}
	}
	// Connections without a proof take no slot from a host that has a token.
	for range 2 * maxGuests {
		dial(invite.Protocol)
	}
	c, err := invite.NewClient(g.cfg.Members[0].Address, g.token(time.Hour).Text())
	if err == nil {
		_, err = c.Claim(t.Context(), g.newHost("h2"))
	}
	if err != nil {
		t.Error(err)
	}
}

func TestPreviewHasNoSecrets(t *testing.T) {
	t.Parallel()
	g := newLoopbackGroup(t, "h1")
	g.leader()
	h1 := g.leader()
	h1.propose(configure("a"))
	epoch := h1.propose(adopt("a")).Epoch
	o, err := h1.handleGuest(t.Context(), g.token(time.Hour), invite.Request{Operation: invite.OpPreview, Host: invite.Host{Name: "h2"}})
	if err != nil || o.Config.Content != nil || h1.State().Epoch != epoch || o.PrimaryAddress != "10.0.0.1:5432" || len(o.Members) != 1 {
		t.Errorf("got %+v and %v, and epoch %d after %d", o, err, h1.State().Epoch, epoch)
	}
}
