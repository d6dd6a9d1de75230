package drbd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"
)

// ErrLater is of a step that the state of the two hosts does not allow now. It may later.
var ErrLater = errors.New("not now")

// Client asks the Service of this host.
type Client struct{ Socket string }

// Look tells how the disk stands.
func (c Client) Look(ctx context.Context) (Look, error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout+time.Second)
	defer cancel()
	a, err := c.roundTrip(ctx, request{Look: true})
	if err != nil {
		return Look{}, err
	}
	if a.Look == nil {
		return Look{}, errors.New("pgproxy disk has answered nothing")
	}
	return *a.Look, nil
}

// Do has a step carried out. alone: a majority has recorded that the other disk gets nothing.
func (c Client) Do(ctx context.Context, action Action, alone bool) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout+busyTimeout)
	defer cancel()
	_, err := c.roundTrip(ctx, request{Action: action, Alone: alone})
	return err
}

// MayGoAlone asks for DRBD's handler whether this host may go on without the other one.
func (c Client) MayGoAlone(ctx context.Context, resource string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	a, err := c.roundTrip(ctx, request{Fence: resource})
	return a.Alone, err
}

// Unfence reports for DRBD's handler that both disks are up to date again.
func (c Client) Unfence(ctx context.Context, resource string) error {
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	_, err := c.roundTrip(ctx, request{Unfence: resource})
	return err
}

// AwaitUnfence returns at the next Unfence, or after a minute without one.
func (c Client) AwaitUnfence(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, awaitTimeout+busyTimeout)
	defer cancel()
	_, err := c.roundTrip(ctx, request{Await: true})
	return err
}

// ShuttingDown reports whether this host is shutting down.
func (c Client) ShuttingDown(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout+time.Second)
	defer cancel()
	a, err := c.roundTrip(ctx, request{Shutdown: true})
	return a.Shutdown, err
}

func (c Client) roundTrip(ctx context.Context, q request) (response, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", c.Socket)
	if err != nil {
		return response{}, fmt.Errorf("ask pgproxy disk, which root has to run on this host: %w", err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var a response
	if err = json.NewEncoder(conn).Encode(q); err == nil {
		err = json.NewDecoder(conn).Decode(&a)
	}
	switch {
	case ctx.Err() != nil:
		return response{}, fmt.Errorf("ask pgproxy disk: %w", ctx.Err())
	case err != nil:
		return response{}, fmt.Errorf("ask pgproxy disk: %w", err)
	case a.Later:
		return a, fmt.Errorf("%w: %s", ErrLater, a.Error)
	case a.Error != "":
		return a, errors.New(a.Error)
	}
	return a, nil
}
