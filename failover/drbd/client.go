package drbd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"
)

// ErrLater means that DRBD refused a step because of the current state of the two hosts. The step may succeed
// later.
var ErrLater = errors.New("DRBD refuses this step in the current state of the two hosts")

// Client sends requests to the Service on this host.
type Client struct{ Socket string }

// Look returns the current state of the disk.
func (c Client) Look(ctx context.Context) (Look, error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout+time.Second)
	defer cancel()
	a, err := c.roundTrip(ctx, request{Look: true})
	if err != nil {
		return Look{}, err
	}
	if a.Look == nil {
		return Look{}, errors.New("pgproxy disk returned an empty response")
	}
	return *a.Look, nil
}

// Do asks the Service to execute a step. alone permits a promotion without the peer. Set it only after a
// majority of the members has recorded that the peer's disk no longer receives writes.
func (c Client) Do(ctx context.Context, action Action, alone bool) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout+busyTimeout)
	defer cancel()
	_, err := c.roundTrip(ctx, request{Action: action, Alone: alone})
	return err
}

// MayGoAlone reports whether this host may continue without its peer. DRBD's fence-peer handler calls it.
func (c Client) MayGoAlone(ctx context.Context, resource string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	a, err := c.roundTrip(ctx, request{Fence: resource})
	return a.Alone, err
}

// Unfence notifies the Service that both disks are up to date again. DRBD's unfence-peer handler calls it.
func (c Client) Unfence(ctx context.Context, resource string) error {
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	_, err := c.roundTrip(ctx, request{Unfence: resource})
	return err
}

// AwaitUnfence blocks until the next call of Unfence, or for at most one minute.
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

// Users lists the processes that would keep the disk from being unmounted in a switchover, or returns "".
func (c Client) Users(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout+time.Second)
	defer cancel()
	a, err := c.roundTrip(ctx, request{Users: true})
	return a.Users, err
}

func (c Client) roundTrip(ctx context.Context, q request) (response, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", c.Socket)
	if err != nil {
		return response{}, fmt.Errorf("connect to pgproxy disk, which must be running as root on this host: %w", err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var a response
	if err = json.NewEncoder(conn).Encode(q); err == nil {
		err = json.NewDecoder(conn).Decode(&a)
	}
	switch {
	case ctx.Err() != nil:
		return response{}, fmt.Errorf("send a request to pgproxy disk: %w", ctx.Err())
	case err != nil:
		return response{}, fmt.Errorf("send a request to pgproxy disk: %w", err)
	case a.Later:
		return a, fmt.Errorf("%w: %s", ErrLater, a.Error)
	case a.Error != "":
		return a, errors.New(a.Error)
	}
	return a, nil
}
