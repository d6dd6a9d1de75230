// Package room closes the connections of all members that are in a client's way: those that use the last slots of a
// server (shortage.go), and those in a database that the client drops, renames or copies (vacate.go).
//
// A member sends the same request to itself and to each other member. A member that is down or does not know the
// request only keeps its connections.
//
//	goroutine       owner of               ends when
//	Keeper.Relieve  one request            the member has responded, or after askTimeout
//	Keeper.Vacate   one member's vacancy   the statement has completed, or after maxVacancy
//	Keeper.hold     this member's vacancy  it is released, or after maxVacancy
package room

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// askTimeout limits the wait for a member's response.
const askTimeout = 2 * time.Second

// self stands for this member among the names of members.
const self = ""

// Deps holds the dependencies of a Keeper.
type Deps struct {
	Pools     *pool.Pool
	Connector *backend.Connector
	Watch     *catalog.Watch
	// CloseSampler closes the connections for WAL positions if they are idle.
	CloseSampler func()
	// Others returns the names of the other members, and Ask passes a request to Keeper.Answer on one of them. Both
	// are nil if there are none.
	Others func() []string
	Ask    func(ctx context.Context, member string, request []byte) error
	Log    *slog.Logger
}

// Keeper makes room for the clients of one cluster. It is safe for concurrent use.
type Keeper struct {
	deps       Deps
	background sync.WaitGroup
	announced  uint64 // number of this member's refused clients that Relieve has sent
	refused    refusals

	mu struct {
		sync.Mutex
		holds  map[string]context.CancelFunc // by request.ID
		closed bool
	}
}

// request is the message between members. A member ignores the fields that it does not know.
type request struct {
	// ID identifies a vacancy. It begins with a request that has Vacate, and ends with one that does not.
	ID     string            `json:"id,omitempty"`
	Vacate []backend.Vacancy `json:"vacate,omitempty"`

	Full    []string `json:"full,omitempty"`    // databases without a free slot on the primary; "" means the whole server
	Urgent  bool     `json:"urgent,omitempty"`  // a client has waited urgentAfter for a slot of the server
	Refused int      `json:"refused,omitempty"` // clients that were refused since the sender's last request
}

// New returns a Keeper.
func New(deps Deps) *Keeper {
	k := &Keeper{deps: deps}
	k.mu.holds = make(map[string]context.CancelFunc)
	return k
}

// Close ends all vacancies and waits for the background work. Relieve must not be called afterwards.
func (k *Keeper) Close() {
	k.mu.Lock()
	k.mu.closed = true
	for _, release := range k.mu.holds {
		release()
	}
	k.mu.Unlock()
	k.background.Wait()
}

// Answer carries out another member's request.
func (k *Keeper) Answer(ctx context.Context, body []byte) error {
	var q request
	if err := json.Unmarshal(body, &q); err != nil {
		return fmt.Errorf("decode a request for room: %w", err)
	}
	return k.carryOut(ctx, q)
}

func (k *Keeper) carryOut(ctx context.Context, q request) error {
	switch {
	case q.ID == "":
		k.yield(q)
	case len(q.Vacate) == 0:
		k.release(q.ID)
	default:
		return k.hold(ctx, q)
	}
	return nil
}

// members returns the names of all members, including self.
func (k *Keeper) members() []string {
	if k.deps.Others == nil {
		return []string{self}
	}
	return append([]string{self}, k.deps.Others()...)
}

// ask has a member carry out a request, and logs a failure at the given level.
func (k *Keeper) ask(ctx context.Context, member string, q request, level slog.Level) {
	within, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var err error
	if member == self {
		err = k.carryOut(within, q)
	} else {
		body, _ := json.Marshal(q) // cannot fail for these types
		err = k.deps.Ask(within, member, body)
	}
	if err != nil && ctx.Err() == nil {
		k.deps.Log.Log(ctx, level, "a member has not closed its unused server connections, which may be in a client's way", "peer", member, "error", err)
	}
}
