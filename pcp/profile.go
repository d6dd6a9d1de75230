package pcp

import (
	"bytes"
	"context"
	"net/http"
	"runtime/pprof"
	"time"
)

// profileRequest is the body of the profile command.
type profileRequest struct {
	Seconds float64 `json:"seconds"` // duration of the profile
}

// maxProfile is the longest allowed profile. Profiling costs a few percent of CPU time.
const maxProfile = 10 * time.Minute

// profile records a CPU profile of this member and sends it. Only one profile can run at a time, because the
// process has a single profiler.
func (s *Server) profile(ctx context.Context, r *request) error {
	var o profileRequest
	if err := r.decode(&o); err != nil {
		return err
	}
	if o.Seconds <= 0 || o.Seconds > maxProfile.Seconds() {
		return httpErrorf(http.StatusBadRequest, "invalid profile duration of %g seconds: must be more than 0 and at most %g", o.Seconds, maxProfile.Seconds())
	}
	var taken bytes.Buffer
	if err := pprof.StartCPUProfile(&taken); err != nil {
		return conflict("%s is already recording a profile", s.deps.Member)
	}
	length := time.Duration(o.Seconds * float64(time.Second))
	err := s.awaitProfile(ctx, r, length)
	pprof.StopCPUProfile()
	if err != nil {
		return err
	}
	if err := r.out.item(taken.Bytes()); err != nil {
		return err
	}
	return r.out.endUnchanged("%s profiled for %v", s.deps.Member, length)
}

func (s *Server) awaitProfile(ctx context.Context, r *request, length time.Duration) error {
	taken := time.NewTimer(length)
	defer taken.Stop()
	alive := time.NewTicker(keepAliveInterval)
	defer alive.Stop()
	for {
		select {
		case <-ctx.Done():
			return s.streamEnd(ctx, r)
		case <-taken.C:
			return nil
		case <-alive.C:
			if err := r.out.keepAlive(); err != nil {
				return err
			}
		}
	}
}

// Profile records a CPU profile of the member for the given duration and passes it to fn, in the format of
// `go tool pprof`. The member stops profiling if ctx is canceled.
func (c *Client) Profile(ctx context.Context, length time.Duration, fn func(profile []byte) error) (string, error) {
	return stream(ctx, c, http.MethodPost, "profile", profileRequest{Seconds: length.Seconds()}, fn)
}
