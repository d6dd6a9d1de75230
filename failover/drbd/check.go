package drbd

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// config is what `drbdadm dump-xml all` prints. The dump of one resource leaves out what that inherits from `common`.
type xmlConfig struct {
	Common    sections      `xml:"common>section"`
	Resources []xmlResource `xml:"resource"`
}

// dump is one resource.
type xmlResource struct {
	Name  string `xml:"name,attr"`
	Hosts []struct {
		Name     string   `xml:"name,attr"`
		Sections sections `xml:"section"`
		Volumes  []struct {
			Sections sections `xml:"section"`
		} `xml:"volume"`
	} `xml:"host"`
	Connections sections  `xml:"connection>section"` // DRBD 9
	Sections    sections  `xml:"section"`
	Template    *struct{} `xml:"template"` // DRBD 9: the resource has a template-file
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
func (d xmlResource) values(section, name string) []string {
	all := append(d.Sections.values(section, name), "")[:1]
	for _, h := range d.Hosts {
		all = append(all, h.Sections.values(section, name)...)
		for _, v := range h.Volumes {
			all = append(all, v.Sections.values(section, name)...)
		}
	}
	return append(all, d.Connections.values(section, name)...)
}

// Lacks returns LacksInFiles, and the options that are wrong in the kernel if it has the resource. No acknowledged commit is safe
// before all of them are corrected.
func (c Config) Lacks(ctx context.Context, run Run) []string {
	all := c.LacksInFiles(ctx, run)
	if _, err := run(ctx, "cat", "/proc/drbd"); err != nil { // the module is not loaded yet
		return all
	}
	device, wrong := NewDevice(c, run), ""
	status, err := device.status(ctx)
	if err == nil && status.Configured {
		wrong, err = device.wrongInKernel(ctx, status.isV9)
	}
	switch {
	case err != nil:
		return append(all, fmt.Sprintf("DRBD's options in the kernel cannot be read: %v", err))
	case wrong != "":
		return append(all, wrong)
	}
	return all
}

// LacksInFiles returns what is wrong with DRBD's configuration files for the resource, and what else on this host would start or
// mount by itself.
func (c Config) LacksInFiles(ctx context.Context, run Run) []string {
	d, err := readResource(ctx, run, c.Resource)
	if err != nil {
		return []string{err.Error()}
	}
	version, _ := run(ctx, "drbdadm", "--version")
	all := d.configErrors(strings.Contains(version, "DRBD_KERNEL_VERSION_CODE=0x09"))
	return append(all, c.autostartConflicts("/")...)
}

// readResource returns a resource of DRBD's configuration files, with the options that it inherits.
func readResource(ctx context.Context, run Run, name string) (xmlResource, error) {
	d, common, err := dumpResource(ctx, run, name)
	switch {
	case err != nil:
	case d.Template == nil:
		d.Sections = append(d.Sections, common...) // its own come first
	default:
		// A template replaces `common`, and the dump lacks its options. With --dry-run, drbdadm merges them into the resource.
		d, _, err = dumpResource(ctx, run, name, "--dry-run")
	}
	return d, err
}

// openTemplate matches the element that drbdadm prints for `template-file` and never closes.
var openTemplate = regexp.MustCompile(`(<template file="[^"]*")>(\s*</template>)?`)

func dumpResource(ctx context.Context, run Run, name string, flags ...string) (resource xmlResource, common sections, err error) {
	var whole xmlConfig
	text, err := run(ctx, "drbdadm", append(flags, "dump-xml", "all")...)
	if err == nil {
		err = xml.Unmarshal([]byte(openTemplate.ReplaceAllString(text, "$1/>")), &whole)
	}
	if err != nil {
		return xmlResource{}, nil, fmt.Errorf("DRBD's configuration of %s cannot be read: %w", name, err)
	}
	i := slices.IndexFunc(whole.Resources, func(d xmlResource) bool { return d.Name == name })
	if i < 0 {
		return xmlResource{}, nil, errors.New("DRBD's configuration has no resource " + name)
	}
	return whole.Resources[i], whole.Common, nil
}

// requirement is an option of DRBD that pgproxy depends on.
type requirement struct {
	section, name, value string
	isDefault            bool // the files need not name it
	why                  string
}

// requirements returns the options that both the files and the kernel must have.
func requirements(isV9 bool) []requirement {
	const fenced = "a host that has lost the other one must write nothing until pgproxy says so"
	all := []requirement{
		{"disk", "fencing", "resource-and-stonith", false, fenced},
		{"net", "protocol", "C", true, "a commit must be on both disks before it is acknowledged"},
		{"net", "allow-two-primaries", "no", true, "two hosts would write on one file system"},
	}
	for _, name := range []string{"after-sb-0pri", "after-sb-1pri", "after-sb-2pri", "rr-conflict"} {
		all = append(all, requirement{"net", name, "disconnect", true, "DRBD would throw data away by itself"})
	}
	if isV9 {
		all[0].section = "net"
		all = append(all,
			requirement{"options", "auto-promote", "no", false, "whoever mounts the disk would become its holder"},
			requirement{"options", "quorum", "off", true, "fencing and quorum exclude each other"})
	}
	return all
}

// wrongHandler returns the line that the files need for a handler, or "" if they have it.
func (d xmlResource) wrongHandler(handler string) string {
	is := d.values("handlers", handler)[0]
	if strings.HasSuffix(is, "pgproxy "+handler) {
		return ""
	}
	return fmt.Sprintf(`handlers { %[1]s "/usr/bin/pgproxy %[1]s"; }   # instead of %[2]q`, handler, is)
}

// lacks returns the lines that are missing in DRBD's configuration, or wrong.
func (d xmlResource) configErrors(isV9 bool) (all []string) {
	for _, r := range requirements(isV9) {
		if slices.ContainsFunc(d.values(r.section, r.name), func(is string) bool { return is != r.value && (is != "" || !r.isDefault) }) {
			all = append(all, fmt.Sprintf("%s { %s %s; }   # %s", r.section, r.name, r.value, r.why))
		}
	}
	for _, handler := range []string{"fence-peer", "unfence-peer"} {
		if line := d.wrongHandler(handler); line != "" {
			all = append(all, line)
		}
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
func (c Config) autostartConflicts(root string) (all []string) {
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
		if name := filepath.Base(unit); c.conflictsWithUnit(name) {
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
func (c Config) conflictsWithUnit(unit string) bool {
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
