package drbdpair

import (
	"cmp"
	"fmt"
	"strings"
)

// show returns an excerpt of the output of `drbdsetup show --show-defaults`.
func (h *Host) show() string {
	var b strings.Builder
	section := func(name string, options ...string) {
		fmt.Fprintf(&b, "    %s {\n", name)
		for _, option := range options {
			name, value, _ := strings.Cut(option, " ")
			fmt.Fprintf(&b, "        %-16s\t%s;\n", name, cmp.Or(h.Options[name], value))
		}
		b.WriteString("    }\n")
	}
	const fencing = "fencing resource-and-stonith"
	net := []string{"protocol C", "allow-two-primaries no", "after-sb-0pri disconnect", "after-sb-1pri disconnect", "after-sb-2pri disconnect", "rr-conflict disconnect"}
	if h.pair.Nine {
		section("options", "auto-promote no", "quorum off")
		section("net", append(net, fencing)...)
	}
	if !h.pair.Nine && (h.connected || h.connecting) {
		section("net", net...)
	}
	if !h.pair.Nine && h.disk != "Diskless" {
		section("disk", fencing)
	}
	return "resource " + Resource + " {\n" + b.String() + "}\n"
}

// dumpXML returns the part of the output of `drbdadm dump-xml all` that takes effect without `drbdadm
// adjust`.
func (h *Host) dumpXML() string {
	return fmt.Sprintf(`<config><resource name=%q><section name="handlers"><option name="fence-peer" value=%q/></section></resource></config>`,
		Resource, cmp.Or(h.FencePeer, "/usr/bin/pgproxy fence-peer"))
}
