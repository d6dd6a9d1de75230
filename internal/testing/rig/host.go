package rig

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
)

// Host is one simulated machine of the cluster.
type Host struct {
	Name string
	IP   string
	Net  *netlab.Host
	Site *Site // nil without Options.Sites
	// Cables has the cable of eth0, followed by those of eth1 and eth2 with Options.Networks.
	Cables []netlab.Cable

	HasServer bool
	DataDir   string // PostgreSQL's data directory
	SocketDir string // directory of the server's socket and of the pcp socket
	Config    string // path of pgproxy.yaml
	MemberLog string
	MemberDir string   // pgproxy's data_dir
	Env       []string // additional environment variables for pgproxy
	ServerEnv []string // additional environment variables for StartServer
	Disks     Disks    // all nil unless Options.Disk is set

	c   *Cluster
	dir string

	// power is locked while the host is switched on or off, and while its member starts.
	power struct {
		sync.Mutex
		off bool
	}
	mu struct {
		sync.Mutex
		ended chan struct{} // closed when the most recently started member exits; nil before the first start
	}
}

func newHost(c *Cluster, name, ip string, server bool) *Host {
	dir := filepath.Join(c.o.Dir, name)
	log := filepath.Join(dir, "pgproxy.log")
	// Keep the pgproxy log off the host's disk. As with systemd's journal, a stalled disk must not block
	// logging.
	if c.o.Disk != 0 {
		log = dir + ".pgproxy.log"
	}
	h := &Host{
		Name: name, IP: ip, HasServer: server, c: c, dir: dir,
		DataDir:   filepath.Join(dir, "data"),
		SocketDir: filepath.Join(dir, "run"),
		Config:    filepath.Join(dir, "pgproxy.yaml"),
		MemberLog: log,
		MemberDir: filepath.Join(cmp.Or(c.o.Data, c.o.Dir), name, "pgproxy"),
	}
	h.planDisks()
	return h
}

// makeDirs creates the host's directories. The PostgreSQL user owns them, because a rebuild creates the new
// data directory next to the old one.
func (h *Host) makeDirs() error {
	for _, dir := range []string{h.dir, h.SocketDir, h.MemberDir, h.MemberDir + "-shared", h.confDir()} {
		if err := os.MkdirAll(dir, 0o711); err != nil {
			return fmt.Errorf("make directory: %w", err)
		}
		if err := h.c.bin.Own(dir); err != nil {
			return err
		}
	}
	return nil
}

// confDir returns the directory of the server's configuration files if Options.Outside is set.
func (h *Host) confDir() string { return filepath.Join(h.dir, "conf") }

// Holds reports whether the host has its virtual IP on an interface.
func (h *Host) Holds() (bool, error) { return h.Net.Has(h.vip()) }

// report writes diagnostics for the host: its processes, its member's view of the cluster, and the last lines
// of its log files.
func (h *Host) report(ctx context.Context, b *strings.Builder, lines int) {
	if holds, err := h.Holds(); holds {
		fmt.Fprintf(b, "holds the virtual IP\n")
	} else if err != nil {
		fmt.Fprintf(b, "%v\n", err)
	}
	fmt.Fprintf(b, "processes of the server: %v; of pgproxy: %v\n", h.ServerProcesses(), h.MemberProcesses())
	h.reportPCP(ctx, b, "nodes", "watchdog", "events")
	for _, log := range h.Logs() {
		fmt.Fprintf(b, "-- %s\n%s\n", log, tail(log, lines))
	}
}

// reportPCP writes the output of the given pgproxy-pcp commands. It does nothing unless Options.PCP is set.
func (h *Host) reportPCP(ctx context.Context, b *strings.Builder, verbs ...string) {
	if h.c.o.PCP == "" {
		return
	}
	for _, verb := range verbs {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		out, err := h.PCP(ctx, verb)
		cancel()
		fmt.Fprintf(b, "-- pgproxy-pcp %s\n%s", verb, out)
		if err != nil {
			fmt.Fprintf(b, "%v\n", err)
		}
	}
}

// Logs returns the paths of the pgproxy log, the server log used by StartServer, and the server logs that the
// agent has created.
func (h *Host) Logs() []string {
	if !h.HasServer {
		return []string{h.MemberLog}
	}
	all := []string{h.MemberLog, h.ServerLog()}
	for _, pattern := range []string{"*.log", "*/*.log"} {
		found, err := filepath.Glob(filepath.Join(h.MemberDir, pattern))
		if err == nil {
			all = append(all, found...)
		}
	}
	return all
}

// tail returns the last lines of a file.
func tail(path string, lines int) string {
	content, err := os.ReadFile(path)
	if err != nil {
		return "(" + err.Error() + ")"
	}
	all := strings.Split(strings.TrimRight(string(content), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// PCP runs pgproxy-pcp against the host's member and returns its combined output.
func (h *Host) PCP(ctx context.Context, args ...string) (string, error) {
	cmd := h.Net.Command(ctx, cmp.Or(h.c.o.PCP, h.c.binary()), append([]string{"--socket", h.pcpSocket()}, args...)...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return string(out), fmt.Errorf("run pgproxy-pcp %s on %s: %w: %s", strings.Join(args, " "), h.Name, err, out)
	}
	return string(out), nil
}

func (h *Host) pcpSocket() string { return filepath.Join(h.SocketDir, "pcp.sock") }

// PCPSocket returns the path of the member's administration socket.
func (h *Host) PCPSocket() string { return h.pcpSocket() }
