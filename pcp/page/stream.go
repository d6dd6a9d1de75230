package page

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"
)

const (
	// maxStreams limits the event streams, so that most connections of the status port remain available for
	// monitoring.
	maxStreams = 64
	// maxSilence is the longest time between two events of a stream. The page marks its data as stale after
	// five seconds without an event.
	maxSilence = 2 * time.Second
	// writeTimeout is the time after which a browser that does not read is disconnected.
	writeTimeout = 10 * time.Second
)

// stream sends new snapshots and plot points to a browser until it disconnects.
func (p *Page) stream(w http.ResponseWriter, r *http.Request) {
	select {
	case p.streams <- struct{}{}:
		defer func() { <-p.streams }()
	default:
		http.Error(w, fmt.Sprintf("too many viewers: %d browsers already have this page open", maxStreams), http.StatusServiceUnavailable)
		return
	}
	defer p.addViewer()()
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Time{}) // the request has been read, so its deadline must not end the stream
	w.Header().Set("Content-Type", "text/event-stream")

	began := time.Now().Add(-refreshInterval)
	silent := time.NewTicker(maxSilence)
	defer silent.Stop()
	var has struct{ state, point uint64 }
	var out bytes.Buffer
	out.WriteString("retry: 1000\n\n") // reconnect after 1000 ms, for example when this member restarts
	writeTimeEvent(&out)
	for {
		news := p.updated.Next()
		p.mu.Lock()
		if now := &p.mu.now; now.number != has.state && now.at.After(began) {
			writeEvent(&out, "state", now.json)
			has.state = now.number
		}
		if missing := min(p.mu.number-has.point, uint64(len(p.mu.points))); missing > 0 {
			all := bytes.Join(p.mu.points[uint64(len(p.mu.points))-missing:], []byte(","))
			writeEvent(&out, "load", slices.Concat([]byte("["), all, []byte("]")))
			has.point = p.mu.number
		}
		p.mu.Unlock()
		if out.Len() > 0 {
			silent.Reset(maxSilence)
			if !send(w, control, out.Bytes()) {
				return
			}
			out.Reset()
		}
		select {
		case <-news:
		case <-silent.C:
			writeTimeEvent(&out)
		case <-p.deps.Operator.Retired:
			return
		case <-r.Context().Done():
			return
		}
	}
}

// writeTimeEvent writes a keepalive event that carries the member's current time.
func writeTimeEvent(out *bytes.Buffer) {
	writeEvent(out, "time", strconv.AppendInt(nil, time.Now().UnixMilli(), 10))
}

// writeEvent writes one server-sent event. data must be a single line, which the output of json.Marshal
// always is.
func writeEvent(out *bytes.Buffer, kind string, data []byte) {
	fmt.Fprintf(out, "event: %s\ndata: %s\n\n", kind, data)
}

// send writes and flushes data, and reports whether that succeeded.
func send(w http.ResponseWriter, control *http.ResponseController, data []byte) bool {
	_ = control.SetWriteDeadline(time.Now().Add(writeTimeout)) // not every ResponseWriter supports deadlines
	_, err := w.Write(data)
	return err == nil && control.Flush() == nil
}
