package proxy

import (
	"context"
	"time"
)

// MakeRoom carries out a request that another member has sent with Deps.AskForRoom.
func (u *Upstream) MakeRoom(ctx context.Context, request []byte) error {
	return u.cluster.Room.Answer(ctx, request)
}

// RefusedClients returns how many clients of all members have recently got no connection because the primary or a
// database was full, and when the first of them was refused.
func (u *Upstream) RefusedClients() (n int, since time.Time) { return u.cluster.Room.Refused() }
