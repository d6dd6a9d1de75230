package setup

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

// TestLastingAddresses covers a host that has the addresses fd77::a and fd77::b, and connects from the first.
func TestLastingAddresses(t *testing.T) {
	a, b := netip.MustParseAddr("fd77::a"), netip.MustParseAddr("fd77::b")
	source := func(string) (netip.Addr, error) { return a, nil }
	for _, c := range []struct {
		a, b  int // flags
		given string
		block bool
		want  string // the member's addresses, the notes and the error
	}{
		{unix.IFA_F_PERMANENT | unix.IFA_F_DEPRECATED, unix.IFA_F_PERMANENT, "", true, "[fd77::a] [] <nil>"},
		{unix.IFA_F_TEMPORARY, unix.IFA_F_PERMANENT, "", false, "[fd77::b] [] <nil>"},
		{unix.IFA_F_TEMPORARY, unix.IFA_F_PERMANENT, "fd77::b", true, "[fd77::b] [] this host connects from the temporary address"},
		{unix.IFA_F_PERMANENT, unix.IFA_F_DEPRECATED, "fd77::b", true, "[fd77::b fd77::a] [] the address fd77::b is temporary or deprecated"},
		{0, unix.IFA_F_DEPRECATED, "", true, "[fd77::a] [WARNING: the address fd77::a is dynamic"},
		{0, unix.IFA_F_PERMANENT, "", true, "[fd77::a] [WARNING: the address fd77::a is dynamic"},
	} {
		n := newcomer{
			lifetimes: lifetimes{a: lifetimeOf(a, c.a), b: lifetimeOf(b, c.b)},
			networks:  []network{{prefix: netip.PrefixFrom(a, 64)}, {prefix: netip.PrefixFrom(b, 64)}},
		}
		p := &invite.Preview{HBABlock: c.block, Member: "h1", Backends: []invite.Backend{{Agent: "h1", Address: "[fd77::1]:5432"}}}
		if err := n.findAddresses(c.given, "[fd77::1]:9000", p, source); err != nil {
			t.Fatal(err)
		}
		notes, err := n.checkAddresses(p, source)
		if got := fmt.Sprint(n.members, notes, err); !strings.HasPrefix(got, c.want) {
			t.Errorf("with the flags %#x and %#x, the result is %s, want %s", c.a, c.b, got, c.want)
		}
	}
	if got := lifetimeOf(netip.MustParseAddr("10.77.0.12"), unix.IFA_F_SECONDARY); got != dynamic {
		t.Errorf("lifetimeOf a secondary address from DHCP = %d, want %d", got, dynamic)
	}
}
