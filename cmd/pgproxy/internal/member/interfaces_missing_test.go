package member

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

func TestMissingInterfaceIsNoLostCarrier(t *testing.T) {
	addresses, err := vip.NewGroup(nil, vip.Deps{Logger: slog.New(slog.DiscardHandler), Registerer: prometheus.NewRegistry()})
	if err != nil {
		t.Fatal(err)
	}
	use, err := addresses.PrepareReload([]vip.Config{{Address: "192.0.2.100/24", Interface: "renamed0"}, {Address: "192.0.2.101/24", Interface: "lo"}})
	if err != nil {
		t.Fatal(err)
	}
	use()
	var w interfaceWatch
	withoutCarrier := []cluster.InterfaceFault{{Interface: "lo"}, {Interface: "eth7"}} // No virtual IP is on eth7.
	w.record(append(virtualIPFaults(addresses.Links()), withoutCarrier...), addresses.LacksInterface, time.Now())
	if got, want := fmt.Sprint(w.currentlyMissing(), w.current()), "[{no_interface there is no interface renamed0 0s}] "+fmt.Sprint(withoutCarrier); got != want {
		t.Errorf("the faults are %s, want %s", got, want)
	}
}
