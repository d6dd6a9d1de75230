package watchdog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
)

// uniqueTimeout is how long CheckUnique delays the start of a member whose own address is silent, as behind NAT.
const uniqueTimeout = time.Second

// ErrDuplicate means that another process runs as this member.
var ErrDuplicate = errors.New("another pgproxy is already running")

// CheckUnique returns ErrDuplicate if another process runs as this member at one of its addresses, as the original of
// a cloned host does. Both would have the same vote. It must be called before Run, while this process cannot respond.
//
// Only a TLS handshake with the members' secret and this member's name counts, so an address that is not local, a
// port forwarder or an unrelated service keeps no member from starting.
func (w *Watchdog) CheckUnique(ctx context.Context) error {
	own := w.config().member(w.deps.Name)
	if own == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, uniqueTimeout)
	defer cancel()
	attempts, ctx := errgroup.WithContext(ctx)
	for _, address := range own.Addresses() {
		attempts.Go(func() error {
			c, err := w.connect(ctx, own.Name, address, protocolCall, nil)
			if err != nil {
				return nil
			}
			c.Close()
			return fmt.Errorf("%w as the member %s at %s; "+
				"if this host is a copy of that one, run systemctl disable --now pgproxy here; otherwise stop the other process first", ErrDuplicate, own.Name, address)
		})
	}
	return attempts.Wait()
}
