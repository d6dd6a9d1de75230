package pcp

import (
	"bytes"
	"compress/gzip"
	"context"
	"io"
	"testing"
	"time"
)

// TestProfile checks that the result is a CPU profile, that only one runs at a time, and that it stops when
// its client disconnects.
func TestProfile(t *testing.T) {
	f := newFixture(t)
	f.start()
	c := f.client()
	var profile []byte
	take := func(ctx context.Context, length time.Duration) (string, error) {
		return c.Profile(ctx, length, func(p []byte) error { profile = p; return nil })
	}
	if done, err := take(t.Context(), 10*time.Millisecond); err != nil || done != "h1 profiled for 10ms" {
		t.Fatalf("%q, %v", done, err)
	}
	unpacked, err := gzip.NewReader(bytes.NewReader(profile))
	if err != nil {
		t.Fatal(err)
	}
	if content, err := io.ReadAll(unpacked); err != nil || !bytes.Contains(content, []byte("nanoseconds")) {
		t.Errorf("%q, %v: no profile of time", content, err)
	}

	const taken = "h1 is already recording a profile"
	ctx, leave := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		for { // retry while the other goroutine's profile is running
			_, err := c.Profile(ctx, time.Minute, func([]byte) error { return nil })
			if err == nil || err.Error() != taken {
				ended <- err
				return
			}
		}
	}()
	for { // retry until the long profile has started
		_, err := take(t.Context(), time.Millisecond)
		if err != nil {
			if err.Error() != taken {
				t.Errorf("%v, want %s", err, taken)
			}
			break
		}
	}
	leave()
	<-ended
	for { // retry until the server notices that the client has disconnected
		if _, err := take(t.Context(), time.Millisecond); err == nil {
			break
		}
	}
	for _, length := range []time.Duration{0, -time.Second, maxProfile + time.Second} {
		if _, err := take(t.Context(), length); err == nil {
			t.Errorf("no error for %v", length)
		}
	}
}
