package logqueue

import (
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

func textLogger(q *Queue) *slog.Logger {
	return slog.New(q.Handler(func(w io.Writer) slog.Handler {
		return slog.NewTextHandler(w, &slog.HandlerOptions{Level: slog.LevelDebug})
	})).With("part", "test")
}

// stalled returns a queue whose output blocks. finish lets it flow, closes the queue and returns the output.
func stalled() (q *Queue, finish func() string) {
	var out strings.Builder
	flow := make(chan struct{})
	q = Start(writerFunc(func(b []byte) (int, error) { <-flow; return out.Write(b) }))
	fmt.Fprintln(q, "first")
	synctest.Wait()
	return q, func() string { close(flow); q.Close(); return out.String() }
}

// numbers returns the values of a field in the log.
func numbers(log, key string) (all []int) {
	for _, m := range regexp.MustCompile(" "+key+`=(\d+)`).FindAllStringSubmatch(log, -1) {
		n, _ := strconv.Atoi(m[1])
		all = append(all, n)
	}
	return all
}

var filler = strings.Repeat("x", maxBytes/100)

func TestClientLinesAreDroppedFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, finish := stalled()
		log := textLogger(q)
		const total = 480
		for i := 0; i < total; i += 4 {
			log.Info("failover", "i", i)
			log.Warn(filler, "i", i+1, "client", "a")
			log.Warn(filler, "i", i+2, "peer", "a")
			log.Debug(filler, "i", i+3)
		}
		out := finish()
		if got := strings.Count(out, "msg=failover"); got != total/4 {
			t.Errorf("the log has %d lines about the failover, want %d", got, total/4)
		}
		written := numbers(out, "i")
		for i := 1; i < len(written); i++ {
			if written[i] <= written[i-1] {
				t.Fatalf("line %d follows line %d, want ascending order", written[i], written[i-1])
			}
		}
		if len(out) > maxBytes+maxWrite {
			t.Errorf("the queue held %d bytes, want at most %d", len(out), maxBytes)
		}
		want, reported := total-len(written), 0
		for _, n := range numbers(out, "lines") {
			reported += n
		}
		if clients, others := q.Dropped(); int(clients) != want || others != 0 || reported != want {
			t.Errorf("Dropped() = %d, %d and the log reports %d, want %d, 0 and %[4]d", clients, others, reported, want)
		}
	})
}

func TestNewestLinesAreKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, finish := stalled()
		log := textLogger(q)
		for i := range 150 {
			log.Error(filler, "i", i)
		}
		written := numbers(finish(), "i")
		if _, others := q.Dropped(); others != 51 || len(written) != 99 || written[0] != 51 {
			t.Errorf("dropped %d lines and wrote %v, want 51 and the lines 51 to 149", others, written)
		}
	})
}

func TestCloseGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, finish := stalled()
		defer finish()
		began := time.Now()
		if q.Close(); time.Since(began) != flushTime {
			t.Errorf("Close took %v, want %v", time.Since(began), flushTime)
		}
	})
}

// TestBurstIsNotDropped logs three bursts within one gatherTime. Each fits into the queue, but two together do not.
func TestBurstIsNotDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const bursts, length = 3, 90
		var stall sync.Mutex // keeps the output from taking lines during a burst
		written := 0
		q := Start(writerFunc(func(b []byte) (int, error) {
			stall.Lock()
			defer stall.Unlock()
			written += strings.Count(string(b), "client=a")
			return len(b), nil
		}))
		log := textLogger(q)
		for range bursts {
			stall.Lock()
			for range length {
				log.Info(filler, "client", "a")
			}
			stall.Unlock()
			synctest.Wait()
		}
		if q.Close(); written != bursts*length {
			t.Errorf("the output has %d lines, want %d", written, bursts*length)
		}
	})
}

func TestRefusedLinesAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		q := Start(writerFunc(func(b []byte) (int, error) {
			if strings.Contains(string(b), "refused") {
				return 0, syscall.ENOSPC
			}
			return out.Write(b)
		}))
		defer q.Close()
		log := textLogger(q)
		for _, message := range []string{"refused", "refused", "accepted"} {
			log.Info(message)
			synctest.Wait()
		}
		if want := "some lines were dropped\" lines=2\n"; !strings.HasSuffix(out.String(), want) {
			t.Errorf("the log is %q, want it to end with %q", out.String(), want)
		}
	})
}
