package setup

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

func TestCheckPorts(t *testing.T) {
	// The listener reserves the port, which is then also free on the other loopback address.
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	server := l.Addr().String()
	client := strings.Replace(server, "127.0.0.1", "127.0.9.9", 1)
	noPorts := exhaustion.Explain(exhaustiontest.ErrNoPorts).Error()
	for want, change := range map[string]func(map[string]string){
		"[] <nil>": func(map[string]string) {},
		"[] h1 cannot connect to PostgreSQL's port":                   func(m map[string]string) { m[server] = "timeout" },
		"[WARNING: h1 cannot connect to the client port " + client:    func(m map[string]string) { m[client] = "timeout" },
		"[] h1 cannot open a connection, because it has no free port": func(m map[string]string) { m[server] = noPorts },
	} {
		got := fmt.Sprint(checkPorts([]string{server}, []string{client}, func(all []string) (*invite.Preview, error) {
			p := &invite.Preview{Member: "h1", Dialed: invite.Dial(t.Context(), all)}
			change(p.Dialed)
			return p, nil
		}))
		if !strings.HasPrefix(got, want) {
			t.Errorf("checkPorts = %s, want %s", got, want)
		}
	}
	if got := invite.Dial(t.Context(), []string{client})[client]; !strings.Contains(got, "refused") {
		t.Errorf("Dial after checkPorts = %q, want a refusal", got)
	}
}
