package drbd

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const goodResource = `<resource name="r0" conf-file-line="/etc/drbd.conf:2">
    <host name="h1"><volume vnr="0"><device minor="0">/dev/drbd0</device></volume></host>
    <host name="h2"><volume vnr="0"><device minor="0">/dev/drbd0</device></volume></host>
    <section name="net"><option name="protocol" value="C"/></section>
    <section name="disk"><option name="fencing" value="resource-and-stonith"/></section>
    <section name="handlers"><option name="fence-peer" value="/usr/bin/pgproxy fence-peer"/>
        <option name="unfence-peer" value="/usr/bin/pgproxy unfence-peer"/></section>
</resource>`

func configErrorsOf(t *testing.T, xml, version string) []string {
	t.Helper()
	run := func(_ context.Context, _ string, args ...string) (string, error) {
		switch args[0] {
		case "dump-xml":
			if args[1] != "all" { // like drbdadm, omit the common section
				return xml[strings.Index(xml, "<resource"):], nil
			}
			return "<config>" + xml + "</config>", nil
		case "--version":
			return "DRBD_KERNEL_VERSION_CODE=" + version, nil
		}
		return "", errors.New("unexpected command")
	}
	c := testConfig
	c.Mount = "/nowhere"
	all := c.LacksInFiles(t.Context(), run)
	// ignore the services of the test machine
	return slices.DeleteFunc(all, func(s string) bool { return strings.Contains(s, "at boot") })
}

func TestResourceIsSafe(t *testing.T) {
	if all := configErrorsOf(t, goodResource, "0x08040b"); len(all) != 0 {
		t.Errorf("a good resource lacks %q", all)
	}
	for _, c := range []struct{ old, new, want string }{
		{`value="resource-and-stonith"`, `value="resource-only"`, "disk { fencing resource-and-stonith; }"},
		{`<option name="fencing" value="resource-and-stonith"/>`, "", "disk { fencing resource-and-stonith; }"},
		{"/usr/bin/pgproxy fence-peer", "/usr/lib/drbd/crm-fence-peer.sh", `handlers { fence-peer "/usr/bin/pgproxy fence-peer"; }   # instead of "/usr/lib/drbd/crm-fence-peer.sh"`},
		{`<option name="unfence-peer" value="/usr/bin/pgproxy unfence-peer"/>`, "", `handlers { unfence-peer "/usr/bin/pgproxy unfence-peer"; }`},
		{"/usr/bin/pgproxy unfence-peer", "/usr/lib/drbd/crm-unfence-peer.sh", `instead of "/usr/lib/drbd/crm-unfence-peer.sh"`},
		{`value="C"`, `value="A"`, "net { protocol C; }"},
		{`<option name="protocol"`, `<option name="allow-two-primaries" value="yes"/><option name="protocol"`, "net { allow-two-primaries no; }"},
		{`<option name="protocol"`, `<option name="after-sb-1pri" value="discard-secondary"/><option name="protocol"`, "net { after-sb-1pri disconnect; }"},
		{"</resource>", `<host name="h3"><volume vnr="0"/></host></resource>`, "the resource has 3 hosts, want 2"},
		{"</volume></host>", `</volume><volume vnr="1"/></host>`, "2 volumes on h1, want 1"},
		{`<volume vnr="0">`, `<volume vnr="0"><section name="disk"><option name="fencing" value="dont-care"/></section>`, "disk { fencing resource-and-stonith; }"},
		{"</resource>", `<connection><section name="net"><option name="protocol" value="A"/></section></connection></resource>`, "net { protocol C; }"},
		{`name="r0"`, `name="r1"`, "has no resource r0"},
	} {
		xml := strings.Replace(goodResource, c.old, c.new, 1)
		if all := configErrorsOf(t, xml, "0x08040b"); len(all) != 1 || !strings.Contains(all[0], c.want) {
			t.Errorf("%s: got %q, want one line with %q", c.new, all, c.want)
		}
	}
}

// TestCommonIsInherited checks that a resource inherits the options of the common section, where Debian sets
// most of them (global_common.conf).
func TestCommonIsInherited(t *testing.T) {
	const fencing = `<section name="disk"><option name="fencing" value="resource-and-stonith"/></section>`
	const common = `<common>` + fencing + `
	<section name="net"><option name="protocol" value="A"/><option name="after-sb-0pri" value="discard-zero-changes"/></section></common>`
	all := configErrorsOf(t, common+strings.Replace(goodResource, fencing, "", 1), "0x08040b")
	if len(all) != 1 || !strings.HasPrefix(all[0], "net { after-sb-0pri disconnect; }") {
		t.Errorf("got %q, want only after-sb-0pri: fencing is inherited, and the resource has its own protocol", all)
	}
}

func TestResourceOfNine(t *testing.T) {
	all := configErrorsOf(t, goodResource, "0x090110")
	for _, want := range []string{"net { fencing resource-and-stonith; }", "options { auto-promote no; }"} {
		if !slices.ContainsFunc(all, func(s string) bool { return strings.HasPrefix(s, want) }) {
			t.Errorf("got %q, want a line with %q", all, want)
		}
	}
}

// TestTemplateFile checks the options of a resource that has a template-file. The two dumps are shortened
// output of drbd-utils 9.22.
func TestTemplateFile(t *testing.T) {
	const (
		template = `<template file="/etc/drbd.d/t.tpl">`
		common   = `<common><section name="net"><option name="after-sb-0pri" value="discard-zero-changes"/></section></common>`
	)
	hosts, _, _ := strings.Cut(goodResource, "<section")
	plain := strings.Replace(hosts, "<host", template+"<host", 1) + "</resource>"
	merged := strings.Replace(goodResource, "<host", template+"<host", 1)
	for name, c := range map[string]struct{ plain, merged, want string }{
		"the template replaces common": {common + plain, common + merged, ""},
		"the template is wrong":        {plain, strings.Replace(merged, `"C"`, `"A"`, 1), "net { protocol C; }"},
		"of another resource":          {strings.Replace(plain, "r0", "r1", 1) + goodResource, "", ""},
	} {
		d, err := readResource(t.Context(), func(_ context.Context, _ string, args ...string) (string, error) {
			if args[0] == "--dry-run" {
				return "<config>" + c.merged + "</config>", nil
			}
			return "<config>" + c.plain + "</config>", nil
		}, "r0")
		if got, _, _ := strings.Cut(strings.Join(d.configErrors(false), "\n"), "   #"); err != nil || got != c.want {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, c.want)
		}
	}
}

func TestWhatStartsByItself(t *testing.T) {
	root := t.TempDir()
	write := func(name, text string) {
		path := filepath.Join(root, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	write("etc/fstab", "# /dev/drbd0 /data ext4 defaults 0 0\n/dev/drbd0 /data ext4 noauto 0 0\n")
	write("etc/systemd/system/multi-user.target.wants/postgresql.service", "")
	write("etc/postgresql/15/main/start.conf", "# auto is possible, too\nmanual\n")
	if all := testConfig.autostartConflicts(root); len(all) != 0 {
		t.Errorf("got %q, want nothing", all)
	}
	write("etc/fstab", "/dev/drbd0 /data ext4 defaults 0 0\n")
	write("etc/systemd/system/multi-user.target.wants/pacemaker.service", "")
	write("etc/systemd/system/multi-user.target.wants/drbd.service", "")
	write("etc/postgresql/15/main/start.conf", "auto\n")
	if all := testConfig.autostartConflicts(root); len(all) != 4 {
		t.Errorf("got %q, want 4 lines", all)
	}
	root = t.TempDir()
	write("etc/fstab", "/dev/drbd0 /data/ ext4\n/dev/drbd0 /data ext4 noauto,x-systemd.automount 0 0\n")
	for _, unit := range []string{"data.mount", "data.automount", "drbd-promote@r0.service", "other.mount", "postgresql-dump.timer"} {
		write("etc/systemd/system/local-fs.target.wants/"+unit, "")
	}
	if all := testConfig.autostartConflicts(root); len(all) != 5 {
		t.Errorf("got %q, want 2 lines of fstab and 3 units", all)
	}
}
