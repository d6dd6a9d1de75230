package drbd

import (
	"context"
	"encoding/xml"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// config is what `drbdadm dump-xml all` prints. The dump of one resource leaves out what that inherits from `common`.
type config struct {
	Common    sections `xml:"common>section"`
	Resources []dump   `xml:"resource"`
}

// dump is one resource.
type dump struct {
	Name  string `xml:"name,attr"`
	Hosts []struct {
		Name     string   `xml:"name,attr"`
		Sections sections `xml:"section"`
		Volumes  []struct {
			Sections sections `xml:"section"`
		} `xml:"volume"`
	} `xml:"host"`
	Connections sections `xml:"connection>section"` // DRBD 9
	Sections    sections `xml:"section"`
}

type sections []struct {
	Name    string `xml:"name,attr"`
	Options []struct {
		Name  string `xml:"name,attr"`
		Value string `xml:"value,attr"`
	} `xml:"option"`
}

func (all sections) values(section, name string) (values []string) {
	for _, s := range all {
		for _, o := range s.Options {
			if s.Name == section && o.Name == name {
				values = append(values, o.Value)
			}
		}
	}
	return values
}

// values returns those of an option: first that of the resource, "" for DRBD's default, then those of single hosts, volumes and
// connections.
func (d dump) values(section, name string) []string {
	all := append(d.Sections.values(section, name), "")[:1]
	for _, h := range d.Hosts {
		all = append(all, h.Sections.values(section, name)...)
		for _, v := range h.Volumes {
			all = append(all, v.Sections.values(section, name)...)
		}
	}
	return append(all, d.Connections.values(section, name)...)
}

// Lacks returns what is wrong with DRBD's configuration of the resource, and what else on this host would start or mount
// by itself. No acknowledged commit is safe before all of it is mended.
func (c Config) Lacks(ctx context.Context, run Run) []string {
	text, err := run(ctx, "drbdadm", "dump-xml", "all")
	if err != nil {
		return []string{fmt.Sprintf("DRBD's configuration of %s cannot be read: %v", c.Resource, err)}
	}
	var whole config
	if err := xml.Unmarshal([]byte(text), &whole); err != nil {
		return []string{fmt.Sprintf("DRBD's configuration of %s cannot be read: %v", c.Resource, err)}
	}
	i := slices.IndexFunc(whole.Resources, func(d dump) bool { return d.Name == c.Resource })
	if i < 0 {
		return []string{"DRBD's configuration has no resource " + c.Resource}
	}
	d := whole.Resources[i]
	d.Sections = append(d.Sections, whole.Common...) // its own come first
	version, _ := run(ctx, "drbdadm", "--version")
	all := d.lacks(strings.Contains(version, "DRBD_KERNEL_VERSION_CODE=0x09"))
	return append(all, c.startsByItself("/")...)
}

// lacks returns the lines that are missing in DRBD's configuration, or wrong.
func (d dump) lacks(nine bool) (all []string) {
	want := func(section, name, why string, good ...string) {
		if slices.ContainsFunc(d.values(section, name), func(is string) bool { return !slices.Contains(good, is) }) {
			all = append(all, fmt.Sprintf("%s { %s %s; }   # %s", section, name, good[0], why))
		}
	}
	fencing := "disk"
	if nine {
		fencing = "net"
	}
	want(fencing, "fencing", "a host that has lost the other one must write nothing until pgproxy says so", "resource-and-stonith")
	for _, handler := range []string{"fence-peer", "unfence-peer"} {
		if is := d.values("handlers", handler)[0]; !strings.HasSuffix(is, "pgproxy "+handler) {
			all = append(all, fmt.Sprintf(`handlers { %[1]s "/usr/bin/pgproxy %[1]s"; }   # instead of %[2]q`, handler, is))
		}
	}
	want("net", "protocol", "a commit must be on both disks before it is acknowledged", "C", "")
	want("net", "allow-two-primaries", "two hosts would write on one file system", "no", "")
	for _, name := range []string{"after-sb-0pri", "after-sb-1pri", "after-sb-2pri", "rr-conflict"} {
		want("net", name, "DRBD would throw data away by itself", "disconnect", "")
	}
	if nine {
		want("options", "auto-promote", "whoever mounts the disk would become its holder", "no")
		want("options", "quorum", "fencing and quorum exclude each other", "off", "")
	}
	if len(d.Hosts) != 2 {
		all = append(all, fmt.Sprintf("the resource has %d hosts, want 2", len(d.Hosts)))
	}
	for _, h := range d.Hosts {
		if len(h.Volumes) != 1 {
			all = append(all, fmt.Sprintf("the resource has %d volumes on %s, want 1", len(h.Volumes), h.Name))
		}
	}
	return all
}

// startsByItself returns what would use the disk before pgproxy says who holds it. root is that of the host's files.
func (c Config) startsByItself(root string) (all []string) {
	table, _ := os.ReadFile(filepath.Join(root, "etc/fstab")) // without one nothing is mounted by it
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		if len(fields) < 2 || strings.HasPrefix(fields[0], "#") || filepath.Clean(unescape(fields[1])) != filepath.Clean(c.Mount) {
			continue
		}
		options := strings.Split(append(fields, "", "")[3], ",")
		if !slices.Contains(options, "noauto") || slices.Contains(options, "x-systemd.automount") {
			all = append(all, fmt.Sprintf("/etc/fstab mounts %s at the start of the host: remove the line", c.Mount))
		}
	}
	units, _ := filepath.Glob(filepath.Join(root, "etc/systemd/system/*.wants/*"))
	for _, unit := range units {
		if name := filepath.Base(unit); c.usedBy(name) {
			all = append(all, fmt.Sprintf("%s starts with the host: systemctl disable %s", name, name))
		}
	}
	automatic, _ := filepath.Glob(filepath.Join(root, "etc/postgresql/*/*/start.conf"))
	for _, file := range automatic {
		text, _ := os.ReadFile(file)
		if slices.Contains(strings.Split(string(text), "\n"), "auto") {
			all = append(all, fmt.Sprintf("%s starts PostgreSQL with the host: write manual into it", strings.TrimPrefix(file, strings.TrimSuffix(root, "/"))))
		}
	}
	return all
}

// usedBy reports whether a unit of systemd would promote or mount the disk, or start the server.
func (c Config) usedBy(unit string) bool {
	// The name of a mount unit is its path (systemd.unit(5), "String Escaping").
	mount := strings.NewReplacer("-", `\x2d`, " ", `\x20`, "/", "-").Replace(strings.Trim(filepath.Clean(c.Mount), "/"))
	switch unit {
	case "pacemaker.service", "heartbeat.service", "drbd.service", "drbd-promote@" + c.Resource + ".service", mount + ".mount", mount + ".automount":
		return true
	case "postgresql.service": // on Debian it starts nothing whose start.conf says manual
		return false
	}
	return strings.HasPrefix(unit, "postgresql") && strings.HasSuffix(unit, ".service")
}
