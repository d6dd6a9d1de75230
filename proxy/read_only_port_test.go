package proxy

import (
	"net"
	"strconv"
	"testing"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestSetReadOnlyPort moves, closes and opens the read-only port. The sessions from every earlier port must
// continue and stay read-only, and a change that fails must leave the port as it was.
func TestSetReadOnlyPort(t *testing.T) {
	r := newReaders(t, pool.Transaction)
	taken, err := net.Listen("tcp", "127.0.0.3:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	port := strconv.Itoa(taken.Addr().(*net.TCPAddr).Port)
	one, two := "127.0.0.1:"+port, "127.0.0.2:"+port
	first, before := r.reader(), r.ReadOnlyAddr().String()
	for _, step := range []struct{ set, want string }{
		{one, one},
		{taken.Addr().String(), one}, // the port number is the same, so the old listener is closed for the attempt
		{r.Addr().String(), one},
		{two, two},
		{"", ""},
		{one, one},
	} {
		if err := r.SetReadOnlyPort(t.Context(), step.set); (err == nil) != (step.set == step.want) {
			t.Fatalf("set %q: %v", step.set, err)
		}
		for _, address := range []string{before, one, two} {
			conn, err := net.Dial("tcp", address)
			if err == nil {
				_ = conn.Close()
			}
			if (err == nil) != (address == step.want) {
				t.Errorf("after setting %q, a dial to %s returned %v", step.set, address, err)
			}
		}
		if step.want != "" {
			_, err := r.reader().Exec(t.Context(), "INSERT INTO t VALUES (1)")
			wantCode(t, err, pgerrcode.ReadOnlySQLTransaction)
		}
		_, err := first.Exec(t.Context(), "INSERT INTO t VALUES (1)")
		wantCode(t, err, pgerrcode.ReadOnlySQLTransaction)
	}
}
