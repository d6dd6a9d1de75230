package setup

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/joining/founding"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/network/halfopen"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/watchdog"
)

const (
	// askTimeout limits one query. A member without a leader needs five seconds to say so.
	askTimeout = 8 * time.Second
	// ownTokenTTL allows for a wrong clock. Nobody sees such a token.
	ownTokenTTL = 24 * time.Hour
	// maxAskers limits the connections that have not proved that they know the secret.
	maxAskers = 100
)

// asker is the host in a query. A member does little work for a witness, and no member can have this name.
var asker = invite.Host{Name: "(form)", Witness: true}

// peers is a host's connection to the other listed hosts. Candidates speak the join protocol on the members' port, so
// one query finds either kind of host, and both sides prove that they know the secret.
type peers struct {
	port string
	// secrets has the members' secret that is derived from the operator's file, and then the file's own, with which a host
	// can join after a rotation.
	secrets    [2]string
	identities [2]*identity.Identity

	statement atomic.Pointer[founding.Statement]
	stop      func() // ends the serving of statement; nil while it is not served
}

func newPeers(secretFile, port string) (*peers, error) {
	secret, err := secretfile.ReadKey(secretFile)
	if err != nil {
		return nil, err
	}
	if !identity.Strong(secret) {
		return nil, fmt.Errorf("the secret in %s could be guessed; make one with pgproxy keygen", secretFile)
	}
	derived, err := founding.ClusterSecret(secret)
	if err != nil {
		return nil, fmt.Errorf("derive the members' secret: %w", err)
	}
	p := &peers{port: port, secrets: [2]string{derived, secret}}
	for i, s := range p.secrets {
		if p.identities[i], err = identity.New([]byte(s), asker.Name); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// query returns a host's response, and a client with a token that the host accepts.
func (p *peers) query(ctx context.Context, host string) (client *invite.Client, preview *invite.Preview, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	for _, id := range p.identities {
		token := invite.NewToken(id.TokenKeys()[0], time.Now().Add(ownTokenTTL))
		if client, err = invite.NewClient(net.JoinHostPort(host, p.port), token.Text()); err != nil {
			break
		}
		if preview, err = client.Preview(ctx, asker); !errors.Is(err, invite.ErrUnproven) {
			break
		}
	}
	return client, preview, err
}

// clientFor returns the client with which this host joins through a member.
func (p *peers) clientFor(ctx context.Context, member string) (*invite.Client, error) {
	return whenAvailable(ctx, func() (*invite.Client, error) {
		client, _, err := p.query(ctx, member)
		return client, err
	})
}

// ask queries all other listed hosts at once.
func (p *peers) ask(ctx context.Context, v founding.View) map[string]founding.Sighting {
	others := slices.DeleteFunc(slices.Clone(v.Hosts), func(h string) bool { return h == v.Own.Address })
	results := make([]founding.Sighting, len(others))
	var asking sync.WaitGroup
	for i, host := range others {
		asking.Go(func() {
			_, preview, err := p.query(ctx, host)
			results[i] = sighting(host, preview, err)
		})
	}
	asking.Wait()
	seen := map[string]founding.Sighting{}
	for i, host := range others {
		seen[host] = results[i]
	}
	return seen
}

// sighting interprets the result of a query to host.
func sighting(host string, p *invite.Preview, err error) founding.Sighting {
	switch {
	case errors.Is(err, invite.ErrUnproven):
		return founding.Sighting{Kind: founding.WrongSecret}
	case invite.IsRefusal(err):
		return founding.Sighting{Kind: founding.Stranded, Error: err.Error()}
	case err != nil:
		return founding.Sighting{Error: err.Error()}
	case p.Candidate != nil && p.Candidate.Address != host: // One host must not count twice.
		return founding.Sighting{Error: "the address leads to " + p.Candidate.Address}
	case p.Candidate != nil:
		return founding.Sighting{Kind: founding.Candidate, Statement: *p.Candidate}
	}
	s := founding.Sighting{Kind: founding.Member}
	for _, m := range p.Members {
		if m.State != string(watchdog.StateNoMember) {
			s.Cluster.Seats = append(s.Cluster.Seats, founding.Seat{Name: m.Name, Address: hostOf(m.Address), Lost: m.State == string(watchdog.StateLost)})
		}
	}
	if i := slices.IndexFunc(p.Backends, func(b invite.Backend) bool { return b.Name == p.Primary }); i >= 0 {
		s.Cluster.Primary = p.Backends[i].Agent
	}
	return s
}

// publish serves s until the next call of publish or withdraw.
func (p *peers) publish(s founding.Statement) error {
	if p.statement.Store(&s); p.stop != nil {
		return nil
	}
	port, err := net.Listen("tcp", net.JoinHostPort(s.Address, p.port))
	if err != nil {
		return fmt.Errorf("listen for the other hosts: %w", err)
	}
	listener := halfopen.Listen(port, halfopen.Limits{Max: maxAskers})
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() {
		for ctx.Err() == nil {
			if conn, err := listener.Accept(); err == nil {
				serving.Go(func() { p.respond(ctx, conn) })
			} else {
				sleep.For(ctx, watchInterval) // The port is closed, or the error is temporary.
			}
		}
	})
	p.stop = func() {
		cancel()
		listener.Close()
		serving.Wait()
	}
	return nil
}

// respond handles one query. The other side reports any error.
func (p *peers) respond(ctx context.Context, raw net.Conn) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { raw.Close() })()
	conn := tls.Server(raw, p.identities[0].GuestTLS(invite.Protocol))
	_, q, err := invite.Accept(conn, p.identities[0].TokenKeys())
	if err != nil {
		return
	}
	if q.Host.Name != asker.Name {
		err = errors.New("this host belongs to no cluster yet, and is running pgproxy form")
	}
	_ = invite.Respond(conn, invite.Offer{Preview: invite.Preview{Candidate: p.statement.Load()}}, err)
}

// withdraw frees the members' port.
func (p *peers) withdraw() {
	if p.stop != nil {
		p.stop()
		p.stop = nil
	}
}
