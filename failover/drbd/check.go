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

	"github.com/pgproxy/pgproxy/internal/host/volumes"
)

// xmlConfig is the output of `drbdadm dump-xml all`. The dump of a single resource is not used, because it
// omits the options that the resource inherits from `common`.
type xmlConfig struct {
	Common    sections      `xml:"common>section"`
	Resources []xmlResource `xml:"resource"`
}

// xmlResource is one resource in the output of `drbdadm dump-xml`.
type xmlResource struct {
	Name  string `xml:"name,attr"`
	Hosts []struct {
		Name     string   `xml:"name,attr"`
		Sections sections `xml:"section"`
		Volumes  []struct {
			Sections sections `xml:"section"`
		} `xml:"volume"`
	} `xml:"host"`
	Connections sections  `xml:"connection>section"` // DRBD 9 only
	Sections    sections  `xml:"section"`
	Template    *struct{} `xml:"template"` // non-nil if the resource has a template-file; DRBD 9 only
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

// values returns all values of an option. The first is the resource's own value, or "" if it uses DRBD's
// default. The values for individual hosts, volumes and connections follow.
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

// Lacks returns a message for each problem in this host's DRBD setup: those that LacksInFiles finds, plus any
// unsafe options that the kernel is running the resource with. Acknowledged commits are at risk until all of
// these are corrected.
func (c Config) Lacks(ctx context.Context, run Run) []string {
	all := c.LacksInFiles(ctx, run)
	// Without /proc/drbd, the kernel module is not loaded yet, so there are no active options to check.
	if _, err := run(ctx, "cat", "/proc/drbd"); err != nil {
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

// LacksInFiles returns the errors in DRBD's configuration files for the resource. It also reports anything on
// this host that would mount the disk or start the server at boot.
func (c Config) LacksInFiles(ctx context.Context, run Run) []string {
	d, err := readResource(ctx, run, c.Resource)
	if err != nil {
		return []string{err.Error()}
	}
	version, _ := run(ctx, "drbdadm", "--version")
	all := d.configErrors(strings.Contains(version, "DRBD_KERNEL_VERSION_CODE=0x09"))
	return append(all, c.autostartConflicts("/")...)
}

// readResource returns the named resource from DRBD's configuration files, including its inherited options.
func readResource(ctx context.Context, run Run, name string) (xmlResource, error) {
	d, common, err := dumpResource(ctx, run, name)
	switch {
	case err != nil:
	case d.Template == nil:
		// The resource's own options come first and so take precedence.
		d.Sections = append(d.Sections, common...)
	default:
		// The resource inherits from a template file instead of the `common` section, and the dump omits the
		// template's options. Dump again with --dry-run, which makes drbdadm merge them into the resource.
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
	isDefault            bool // true if value is DRBD's default, so the files may omit the option
	why                  string
}

// requirements returns the option values that both the configuration files and the kernel must have.
func requirements(isV9 bool) []requirement {
	const fenced = "a host that has lost its peer must not write until pgproxy allows it"
	all := []requirement{
		{"disk", "fencing", "resource-and-stonith", false, fenced},
		{"net", "protocol", "C", true, "a commit must be on both disks before it is acknowledged"},
		{"net", "allow-two-primaries", "no", true, "both hosts could write to the same file system"},
	}
	for _, name := range []string{"after-sb-0pri", "after-sb-1pri", "after-sb-2pri", "rr-conflict"} {
		all = append(all, requirement{"net", name, "disconnect", true, "DRBD would discard data automatically"})
	}
	if isV9 {
		all[0].section = "net"
		all = append(all,
			requirement{"options", "auto-promote", "no", false, "any host that mounts the disk would become the DRBD primary"},
			requirement{"options", "quorum", "off", true, "DRBD's quorum cannot be combined with the fencing that pgproxy uses"})
	}
	return all
}

// wrongHandler returns the line that DRBD's configuration needs for a handler, or "" if the handler is
// already correct.
func (d xmlResource) wrongHandler(handler string) string {
	is := d.values("handlers", handler)[0]
	if strings.HasSuffix(is, "pgproxy "+handler) {
		return ""
	}
	return fmt.Sprintf(`handlers { %[1]s "/usr/bin/pgproxy %[1]s"; }   # instead of %[2]q`, handler, is)
}

// configErrors returns the lines that have to be added or corrected in DRBD's configuration, and any errors
// in the number of hosts and volumes.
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

// autostartConflicts returns a message for each fstab entry, systemd unit or Debian cluster that would use
// the disk at boot, before pgproxy has chosen its owner. root is the root directory of the host's files.
func (c Config) autostartConflicts(root string) (all []string) {
	// A missing fstab mounts nothing, so the error can be ignored.
	table, _ := os.ReadFile(filepath.Join(root, "etc/fstab"))
	for _, m := range volumes.ParseMounts(string(table)) {
		options := strings.Split(m.Options, ",")
		automatic := !slices.Contains(options, "noauto") || slices.Contains(options, "x-systemd.automount")
		if automatic && m.Point == filepath.Clean(c.Mount) {
			all = append(all, fmt.Sprintf("/etc/fstab mounts %s at boot: remove the line", c.Mount))
		}
	}
	units, _ := filepath.Glob(filepath.Join(root, "etc/systemd/system/*.wants/*"))
	for _, unit := range units {
		if name := filepath.Base(unit); c.conflictsWithUnit(name) {
			all = append(all, fmt.Sprintf("%s starts at boot: run systemctl disable %s", name, name))
		}
	}
	automatic, _ := filepath.Glob(filepath.Join(root, "etc/postgresql/*/*/start.conf"))
	for _, file := range automatic {
		text, _ := os.ReadFile(file)
		if slices.Contains(strings.Split(string(text), "\n"), "auto") {
			all = append(all, fmt.Sprintf("%s starts PostgreSQL at boot: change auto to manual in that file", strings.TrimPrefix(file, strings.TrimSuffix(root, "/"))))
		}
	}
	return all
}

// conflictsWithUnit reports whether a systemd unit would promote or mount the disk, or start the server.
func (c Config) conflictsWithUnit(unit string) bool {
	// The name of a mount unit is its escaped path (systemd.unit(5), "String Escaping").
	mount := strings.NewReplacer("-", `\x2d`, " ", `\x20`, "/", "-").Replace(strings.Trim(filepath.Clean(c.Mount), "/"))
	switch unit {
	case "pacemaker.service", "heartbeat.service", "drbd.service", "drbd-promote@" + c.Resource + ".service", mount + ".mount", mount + ".automount":
		return true
	case "postgresql.service":
		// On Debian, this unit skips clusters whose start.conf contains "manual". autostartConflicts checks
		// those files separately.
		return false
	}
	return strings.HasPrefix(unit, "postgresql") && strings.HasSuffix(unit, ".service")
}
