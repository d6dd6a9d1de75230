package vip

import (
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/vishvananda/netlink"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// TestInterfaceNotRead checks that an interface whose state cannot be read is not treated as missing, so that
// its addresses stay.
func TestInterfaceNotRead(t *testing.T) {
	h, err := newTestHolder([]Config{{Address: text4, Interface: "lo"}}, Deps{
		Hardware: func() []string { return nil }, Logger: slog.New(slog.DiscardHandler), Registerer: prometheus.NewRegistry(),
	})
	if err != nil {
		t.Fatal(err)
	}
	// a zero Handle opens a socket for each request
	k, logs := kernel{new(netlink.Handle)}, make(map[string]*failureLog)
	if err := h.readIfaces(k, logs); err != nil {
		t.Fatal(err)
	}
	before, _ := h.ifaces.get("lo")
	readErr := exhaustiontest.WithoutDescriptors(t, func() error { return h.readIfaces(k, logs) })
	if after, _ := h.ifaces.get("lo"); before.index == 0 || after != before || readErr == nil {
		t.Errorf("%+v became %+v, %v", before, after, readErr)
	}
}

// TestNoDescriptorLeft checks that a member without free file descriptors still acquires its address, and
// announces it as soon as it can. The member must not report a gateway as unreachable just because it cannot
// probe it.
func TestNoDescriptorLeft(t *testing.T) {
	t.Parallel()
	l := newLAN(t)
	h1, client := l.host("h1", 11), l.host("gw", 1)
	cfg := eth4
	cfg.Check = []string{"10.77.0.1"}
	m := h1.run(cfg)
	await.True(t, "the gateway answers", func() bool { return m.link().Gateway })
	m.tell("given", "yes")
	await.True(t, "the state is read", func() bool { return m.logged("learns that it was given") > 0 })
	m.tell("files", "0")
	ip(t, "-n", h1.ns, "link", "set", "eth0", "address", "02:00:00:00:77:02") // forces all sockets to be reopened
	await.True(t, "the new hardware address is known", func() bool { return m.link().Hardware == "02:00:00:00:77:02" })
	m.tell("keep", text4)
	await.True(t, "taken", func() bool { return h1.has(vip4) })
	never(t, 4*time.Second, "the gateway is called unreachable, or the address is lost", func() bool { return !m.link().Gateway || !h1.has(vip4) })
	heard := client.packets()
	m.tell("files", "100")
	for p := heard(); p.sender != vip4; p = heard() {
	}
}
