package drbd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/pgproxy/pgproxy/internal/notify"
)

// Socket is the path of the Unix socket on which the Service listens.
const Socket = "/run/pgproxy-disk.sock"

const (
	inspectTimeout = 5 * time.Second
	// stepTimeout limits one step. It is long because `drbdadm primary` waits for a peer that has just
	// failed, and makes four attempts.
	stepTimeout = time.Minute
	// disconnectTimeout limits how long disconnecting DRBD may delay the host's shutdown.
	disconnectTimeout = 20 * time.Second
	// fenceTimeout limits a request that the Service answers from memory.
	fenceTimeout = 2 * time.Second
	// awaitTimeout limits how long the Service holds a request that waits for DRBD's unfence-peer handler.
	// The limit is needed because the client may have disconnected.
	awaitTimeout = time.Minute
)

// These constants limit the clients of the socket. A Keeper has only a few requests open, each smaller than
// 100 bytes.
const (
	maxRequest        = 4 << 10 // maximum size of a request in bytes
	maxClients        = 64      // additional clients are refused
	requestsPerSecond = 200     // additional connections wait in the kernel's backlog
)

// request is the line of JSON that a client sends. The Service replies with one response.
type request struct {
	Look   bool   `json:"look,omitempty"`
	Action Action `json:"action,omitempty"`
	// Alone permits a Promote without the peer. The client sets it after a majority of the members has
	// recorded that the peer's disk no longer receives writes.
	Alone bool `json:"alone,omitempty"`
	// Fence is the resource for which DRBD has called the fence-peer handler.
	Fence string `json:"fence,omitempty"`
	// Unfence is the resource for which DRBD has called the unfence-peer handler, because both disks are up
	// to date again.
	Unfence string `json:"unfence,omitempty"`
	Await   bool   `json:"await,omitempty"` // delays the response until the next Unfence request
	// Shutdown asks whether the host is shutting down.
	Shutdown bool `json:"shutdown,omitempty"`
	// Users asks which processes would keep the disk from being unmounted in a switchover.
	Users bool `json:"users,omitempty"`
}

type response struct {
	Look  *Look  `json:"look,omitempty"`
	Alone bool   `json:"alone,omitempty"` // result of Fence: true if this host may continue without its peer
	Error string `json:"error,omitempty"`
	Later bool   `json:"later,omitempty"` // true if DRBD refused the step in the current state of the hosts

	Shutdown bool   `json:"shutdown,omitempty"` // result of Shutdown: true if the host is shutting down
	Users    string `json:"users,omitempty"`    // result of Users
}

// Service executes steps on behalf of the pgproxy member on this host. It runs as root and, except for
// disconnectAtShutdown, acts only on request.
type Service struct {
	device *Device
	cfg    Config
	log    *slog.Logger

	unfenced notify.Notifier
	settings settingsWatch

	mu struct {
		sync.Mutex
		running map[Action]time.Time // start time of each running step
		alone   bool                 // true while a Promote without the peer's disk is running
	}
}

// NewService returns a Service for the disk that cfg describes.
func NewService(cfg Config, run Run, log *slog.Logger) *Service {
	s := &Service{device: NewDevice(cfg, run), cfg: cfg, log: log}
	s.mu.running = make(map[Action]time.Time)
	return s
}

// Run serves requests from the listener until ctx ends. Access is controlled only by the permissions of the
// socket.
func (s *Service) Run(ctx context.Context, in net.Listener) error {
	defer context.AfterFunc(ctx, func() { in.Close() })()
	defer s.disconnectAtShutdown(context.WithoutCancel(ctx))
	var clients sync.WaitGroup
	defer clients.Wait()
	slots := make(chan struct{}, maxClients)
	pace := rate.NewLimiter(requestsPerSecond, requestsPerSecond)
	for {
		_ = pace.Wait(ctx) // fails only when ctx ends
		conn, err := in.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept: %w", err)
		}
		select {
		case slots <- struct{}{}:
		default:
			_ = json.NewEncoder(conn).Encode(response{Error: fmt.Sprintf("pgproxy disk has %d requests open already", maxClients), Later: true})
			conn.Close()
			continue
		}
		clients.Go(func() {
			defer func() { <-slots }()
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			s.serve(ctx, conn)
		})
	}
}

func (s *Service) serve(ctx context.Context, conn net.Conn) {
	_ = conn.SetReadDeadline(time.Now().Add(fenceTimeout))
	var q request
	a := response{}
	limited := &io.LimitedReader{R: conn, N: maxRequest}
	switch err := json.NewDecoder(limited).Decode(&q); {
	case err == nil:
		a = s.handle(ctx, q)
	case limited.N == 0:
		a.Error = fmt.Sprintf("read request: longer than %d bytes", maxRequest)
	default:
		a.Error = fmt.Sprintf("read request: %v", err)
	}
	// Ignore a write error. A client that has disconnected sends its request again.
	_ = json.NewEncoder(conn).Encode(a)
}

func (s *Service) handle(ctx context.Context, q request) (a response) {
	var err error
	switch {
	case q.Fence != "":
		a.Alone = s.MayGoAlone(q.Fence)
		s.log.Info("DRBD's fence-peer handler asks whether this host may continue without its peer", "resource", q.Fence, "may", a.Alone)
	case q.Unfence == s.cfg.Resource:
		s.log.Info("DRBD reports that both disks are up to date", "resource", q.Unfence)
		s.unfenced.Notify()
	case q.Unfence != "":
		err = fmt.Errorf("pgproxy manages the resource %s, not %s", s.cfg.Resource, q.Unfence)
	case q.Await:
		select {
		case <-s.unfenced.Next():
		case <-time.After(awaitTimeout):
		case <-ctx.Done():
		}
	case q.Look:
		ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
		defer cancel()
		var l Look
		if l, err = s.Look(ctx); err == nil {
			a.Look = &l
		}
	case q.Shutdown:
		a.Shutdown = s.shuttingDown(ctx)
	case q.Users:
		// A shutdown is about to end the processes, and the server must leave the host in any case.
		if !s.shuttingDown(ctx) {
			a.Users = processesUsing(s.cfg.Mount, ownPrograms)
		}
	default:
		err = s.Do(ctx, q.Action, q.Alone)
	}
	if err != nil {
		a.Error, a.Later = err.Error(), exitedWith(err, codeRefused)
	}
	return a
}

// Look returns the current state of the disk, including the result of checking DRBD's active settings.
func (s *Service) Look(ctx context.Context) (Look, error) {
	l, err := s.device.Look(ctx)
	if err == nil && l.Configured {
		l.Unsafe, l.Unchecked = s.settings.check(ctx, s.device, l.isV9)
	}
	return l, err
}

// shuttingDown reports whether systemd is shutting down the host. It returns false on a host without systemd.
// The Service performs this check because users other than root reach systemd only through D-Bus, which may
// have stopped already.
func (s *Service) shuttingDown(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	// Ignore the error, because systemctl fails in every state except "running".
	state, _ := s.device.run(ctx, "systemctl", "is-system-running")
	return slices.Contains(strings.Split(state, "\n"), "stopping")
}

// disconnectAtShutdown takes the resource down if this host is shutting down while its peer is the DRBD primary. The
// peer then continues at once, and would otherwise freeze its writes until it had detected the loss. A primary stays
// connected, because it would mark the disk of its successor Outdated.
func (s *Service) disconnectAtShutdown(ctx context.Context) {
	if !s.shuttingDown(ctx) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, disconnectTimeout)
	defer cancel()
	now, err := s.device.status(ctx)
	if err == nil && now.Role == Secondary && now.PeerRole == Primary && now.PeerDisk == UpToDate {
		s.log.Info("the host is shutting down: disconnecting DRBD")
		err = s.device.drbdadm(ctx, "down")
	}
	if err != nil {
		s.log.Warn("DRBD was not disconnected, so writes on the peer may freeze until it detects the shutdown", "err", err)
	}
}

// Do executes a step. It returns an error if a step with the same action is still running. Different actions
// may run concurrently, because a step can hang on a frozen disk until another step unfreezes it.
func (s *Service) Do(ctx context.Context, action Action, alone bool) error {
	s.mu.Lock()
	if since, busy := s.mu.running[action]; busy {
		s.mu.Unlock()
		return fmt.Errorf("%s has already been running for %v", action, time.Since(since).Round(time.Second))
	}
	s.mu.running[action] = time.Now()
	if action == Promote {
		s.mu.alone = alone
	}
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.mu.running, action)
		if action == Promote {
			s.mu.alone = false
		}
	}()
	ctx, cancel := context.WithTimeoutCause(ctx, stepTimeout, errors.New("timed out after one minute"))
	defer cancel()
	began := time.Now()
	err := s.device.Do(ctx, action)
	s.log.Info("step", "action", action, "alone", alone, "took", time.Since(began).Round(time.Millisecond), "err", err)
	return err
}

// MayGoAlone reports whether this host may continue without its peer. It answers DRBD's fence-peer handler,
// which DRBD calls in two cases:
//   - A secondary is being promoted without its peer. The answer is true only while the Service is running a
//     Promote for which a majority has recorded the peer's disk as out of date.
//   - A primary has lost its peer. The answer is false, and the primary stays frozen until a Resume step.
//
// The handler therefore never waits for the leader. DRBD calls it only once, and always gets a response.
func (s *Service) MayGoAlone(resource string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return resource == s.cfg.Resource && s.mu.alone
}
