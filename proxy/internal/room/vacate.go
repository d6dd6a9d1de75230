package room

import (
	"context"
	"crypto/rand"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

const (
	// maxVacancy limits how long a member stays out of a database. By then the statement has locked the database and
	// has finished its own wait of five seconds.
	maxVacancy = 10 * time.Second
	// lookupTimeout limits the lookup of a statement's databases.
	lookupTimeout = 5 * time.Second
	// exitGrace is how long pgproxy's own server processes get to exit before they are terminated, and exitTimeout
	// limits the whole wait for them.
	exitGrace, exitTimeout = 500 * time.Millisecond, 2 * time.Second
	// pollInterval is the time between two looks at the remaining connections.
	pollInterval = 20 * time.Millisecond
)

// Vacate makes all members leave the databases that a query string needs, as far as the account may run it. It calls
// ready when the query may be sent, also after a failure, and keeps the members out until answered is closed.
func (k *Keeper) Vacate(ctx context.Context, by *auth.Account, uses []lb.DatabaseUse, ready func(), answered <-chan struct{}) {
	all, signaled := k.lookUp(ctx, by, uses)
	if len(all) == 0 {
		ready()
		return
	}
	ctx, cancel := context.WithTimeout(ctx, maxVacancy)
	defer cancel()
	id := rand.Text()
	var asked, released sync.WaitGroup
	defer released.Wait()
	for _, member := range k.members() {
		asked.Add(1)
		released.Go(func() {
			k.ask(ctx, member, request{ID: id, Vacate: all}, slog.LevelWarn)
			asked.Done()
			select {
			case <-answered:
			case <-ctx.Done():
			}
			k.ask(context.WithoutCancel(ctx), member, request{ID: id}, slog.LevelDebug)
		})
	}
	if len(signaled) > 0 { // otherwise the server waits, so a member that is down causes no delay
		asked.Wait()
		k.awaitExit(ctx, signaled)
	}
	ready()
}

// lookUp returns the databases to vacate, and those among them whose sessions a statement signals.
func (k *Keeper) lookUp(ctx context.Context, by *auth.Account, uses []lb.DatabaseUse) (all, signaled []backend.Vacancy) {
	within, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	for _, use := range uses {
		found, err := k.deps.Connector.Vacancies(within, by, use)
		if err != nil {
			k.warn(ctx, err)
			break
		}
		if all = append(all, found...); use.Action.EndsSessions() {
			signaled = append(signaled, found...)
		}
	}
	return all, signaled
}

// awaitExit waits until pgproxy's own server processes have left the databases. After exitGrace it terminates the
// remaining ones: a long catalog load, a shared LISTEN connection, or those of a pgproxy that has not got the request.
func (k *Keeper) awaitExit(ctx context.Context, databases []backend.Vacancy) {
	within, cancel := context.WithTimeout(ctx, exitTimeout)
	defer cancel()
	mayEnd := slices.ContainsFunc(databases, func(d backend.Vacancy) bool { return d.Privileged })
	for n, began := 1, time.Now(); n > 0 && (mayEnd || time.Since(began) < exitTimeout/2); {
		var err error
		if n, err = k.deps.Connector.OwnProcesses(within, databases, time.Since(began) >= exitGrace); err != nil {
			k.warn(ctx, err)
			return
		}
		// Pause after the last look too, because a process leaves pg_stat_activity just before FORCE stops seeing it.
		sleep.For(within, pollInterval)
	}
}

func (k *Keeper) warn(ctx context.Context, err error) {
	if ctx.Err() == nil {
		k.deps.Log.Warn("could not leave a database for a client's statement, which may therefore fail", "error", err)
	}
}

// hold begins a vacancy on this member, and waits until the pooled connections have exited and the others are closing.
func (k *Keeper) hold(ctx context.Context, q request) error {
	left := make(chan struct{})
	k.mu.Lock()
	if k.mu.closed {
		k.mu.Unlock()
		return nil
	}
	held, release := context.WithTimeout(context.WithoutCancel(ctx), maxVacancy)
	k.mu.holds[q.ID] = release
	k.background.Go(func() {
		defer k.release(q.ID)
		k.stayOut(held, q.Vacate, sync.OnceFunc(func() { close(left) }))
	})
	k.mu.Unlock()
	select {
	case <-left:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// release ends a vacancy on this member.
func (k *Keeper) release(id string) {
	k.deps.Connector.AccountsChanged() // the name may now mean another database
	k.mu.Lock()
	defer k.mu.Unlock()
	if release := k.mu.holds[id]; release != nil {
		release()
		delete(k.mu.holds, id)
	}
}

// stayOut closes this member's connections to the databases until ctx ends, including those that clients return
// meanwhile. It calls left whenever none remains to be closed.
func (k *Keeper) stayOut(ctx context.Context, databases []backend.Vacancy, left func()) {
	for _, d := range databases {
		defer k.deps.Connector.StayOut(d.Name)()
	}
	pooled := func(name string, account any) bool {
		a, _ := account.(auth.Account) // a pool keeps its name if its database is renamed
		return slices.ContainsFunc(databases, func(d backend.Vacancy) bool { return d.Privileged && (d.Name == name || d.OID == a.Database) })
	}
	for ; ctx.Err() == nil; sleep.For(ctx, pollInterval) {
		gone := k.deps.Pools.CloseUnassigned(pooled)
		for _, d := range databases {
			// Let a login finish, because the process of an aborted one could enter the database later.
			if k.deps.Connector.Leave(d.Name) {
				k.deps.Watch.Suspend(d.Name)
			} else {
				gone = false
			}
		}
		if gone {
			left()
		}
	}
}
