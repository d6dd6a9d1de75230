package robustness

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestPrimaryHangs freezes the primary, so that it accepts connections but does not respond. No other server
// can take over, so its sessions must wait. So must reads that a commit could change, while a constant must still come
// from the standby. All sessions must resume when the primary does.
func TestPrimaryHangs(t *testing.T) {
	r := startRig(t, 1, proxytest.Options{})
	before := r.usage(t)
	must(t, r.cluster.Primary().Exec(t.Context(), "app", "CREATE TABLE t (v text); ALTER TABLE t OWNER TO app"))
	must(t, r.cluster.WaitForCatchup(t.Context()))
	asking, copying, reading := r.wire(t), r.wire(t), r.standbyWire(t)
	copying.query("COPY t FROM STDIN")
	copying.expect(pgwire.CopyInResponse)
	must(t, r.cluster.Primary().Pause())
	asking.query("SELECT txid_current() > 0")
	const rows, size = 2000, 8000
	written := make(chan error, 1)
	go func() { // Overfill the socket buffers, so that pgproxy cannot write to the server.
		var err error
		line := pgwire.AppendMessage(nil, pgwire.CopyData, append(bytes.Repeat([]byte("y"), size), '\n'))
		for i := 0; i < rows && err == nil; i++ {
			_, err = copying.Write(line)
		}
		written <- err
	}()
	for range repetitions() {
		reading.value("/* pgproxy: standby */ SELECT 1")
	}
	reading.query("/* pgproxy: standby */ SELECT count(*) FROM t")
	must(t, r.cluster.Primary().Continue())
	reading.expect(pgwire.DataRow)
	reading.expect(pgwire.ReadyForQuery)
	asking.expect(pgwire.DataRow)
	asking.expect(pgwire.ReadyForQuery)
	must(t, <-written)
	copying.send(pgwire.AppendEmpty(nil, pgwire.CopyDone))
	copying.expect(pgwire.ReadyForQuery)
	if got := copying.value("SELECT sum(length(v)) FROM t"); got != fmt.Sprint(rows*size) {
		t.Errorf("%s bytes were copied, want %d", got, rows*size)
	}
	for _, w := range []*wire{asking, copying, reading} {
		must(t, w.Close())
	}
	r.settled(t, before)
}

// TestStopWhileServerHangs checks that pgproxy shuts down while it cannot write to a frozen server that
// health checks have not yet marked down.
func TestStopWhileServerHangs(t *testing.T) {
	r := startRig(t, 1, proxytest.Options{
		Listen: listenDrain + "100ms",
		Health: "interval: 2s, timeout: 30s, retries: 5",
	})
	w := r.wire(t)
	w.exec("CREATE TEMP TABLE t (v text)")
	w.query("COPY t FROM STDIN")
	w.expect(pgwire.CopyInResponse)
	must(t, r.cluster.Primary().Pause())
	written, stuck := make(chan error, 1), make(chan bool, 1)
	go func() {
		var err error
		line := pgwire.AppendMessage(nil, pgwire.CopyData, make([]byte, 8000))
		for n := 0; err == nil; n += len(line) {
			if n > 2*megabyte && len(stuck) == 0 {
				stuck <- true
			}
			_, err = w.Write(line)
		}
		written <- err
	}()
	<-stuck
	r.proxy.Terminate(t)
	<-written
	w.ends()
	must(t, r.proxy.Wait(t.Context()))
	must(t, r.cluster.Primary().Continue())
}
