package main

import (
	"context"
	"fmt"
	"io"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	// demoWriteInterval is the time between two test writes.
	demoWriteInterval = 50 * time.Millisecond
	// demoGapThreshold is the time between two acknowledged writes above which the gap is reported.
	demoGapThreshold = 300 * time.Millisecond
	// demoPollInterval is how often the hosts are checked for changes of role.
	demoPollInterval = 200 * time.Millisecond
)

// welcome prints the hosts, how to connect, and commands to try.
func (d *demo) welcome(ctx context.Context) error {
	if err := demoStatus(ctx, d.cluster, nil, d.Stdout); err != nil {
		return err
	}
	c := d.cluster
	_, err := fmt.Fprintf(d.Stdout, `
connect    PGPASSWORD=%[1]s psql -h %[2]s -p %[3]d -U %[4]s %[5]s
           (from a separate client host: ip netns exec %[6]s env PGPASSWORD=... psql ...)
query      export PATH=%[9]s:$PATH PGPROXY_SOCKET=%[7]s
           pgproxy status | sessions | history
inspect    open the live status page at http://%[2]s:9719/
           run pgproxy demo status, or read the logs: tail -f %[8]s/h*/pgproxy.log
break      in another terminal: pgproxy demo kill-primary | freeze-primary | kill-leader |
           freeze-leader | thaw HOST | cut HOST | heal HOST | wipe HOST | recover HOST | promote HOST
watch      the demo writes a row through the virtual IP every 50 ms and reports gaps below

Press Ctrl-C to stop the demo and remove its files.

`, c.Password(pgserver.AppUser), c.VIP, rig.ProxyPort, pgserver.AppUser, pgserver.AppDatabase, c.Client.Namespace(),
		c.Hosts[0].PCPSocket(), c.Dir(), d.bin)
	if err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// demoStatus prints a table with the state of each host.
func demoStatus(ctx context.Context, c *rig.Cluster, _ *rig.Host, out io.Writer) error {
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "HOST\tADDRESS\tPOSTGRESQL\tPGPROXY\tVIRTUAL IP\tLINK")
	for _, h := range c.Hosts {
		s := inspectHost(ctx, c, h)
		holds, link := "-", "cut"
		if s.holdsVIP {
			holds = c.VIP
		}
		if linked, err := h.Net.Linked(); err != nil {
			return err
		} else if linked {
			link = "up"
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\n", h.Name, h.IP, s.server, s.member, holds, link)
	}
	if err := t.Flush(); err != nil {
		return fmt.Errorf("print hosts: %w", err)
	}
	return nil
}

// hostStatus is the observed state of one host.
type hostStatus struct {
	server   string // state of PostgreSQL, such as "primary", "standby" or "frozen"
	member   string // state of pgproxy, such as leader, follower or frozen
	holdsVIP bool
}

func inspectHost(ctx context.Context, c *rig.Cluster, h *rig.Host) hostStatus {
	ctx, cancel := context.WithTimeout(ctx, demoRequestTimeout)
	defer cancel()
	s := hostStatus{server: "silent", member: "follows"}
	switch {
	case !h.ServerRuns():
		s.server = "gone"
	case h.ServerFrozen():
		s.server = "frozen"
	default:
		switch standby, err := h.Query(ctx, "SELECT pg_is_in_recovery()"); {
		case err != nil: // the server is probably starting or stopping
		case standby == "t":
			s.server = "standby"
		default:
			s.server = "primary"
		}
	}
	switch {
	case len(h.MemberProcesses()) == 0:
		s.member = "gone"
	case h.MemberFrozen():
		s.member = "frozen"
	default:
		if leads, err := h.Metric(ctx, "pgproxy_watchdog_leader"); err == nil && leads == 1 {
			s.member = "leads"
		}
	}
	s.holdsVIP, _ = h.Holds() // an error, as during teardown, counts as not holding the virtual IP
	return s
}

// demoPrinter prints timestamped lines. It is safe for concurrent use.
type demoPrinter struct {
	out io.Writer
	mu  sync.Mutex
}

func (p *demoPrinter) print(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprintf(p.out, "%s  %s\n", time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

// demoWatch writes rows through the virtual IP and prints write gaps and host changes until ctx is canceled.
func demoWatch(ctx context.Context, c *rig.Cluster, _ *rig.Host, out io.Writer) error {
	p := &demoPrinter{out: out}
	var both sync.WaitGroup
	both.Go(func() { demoWatchHosts(ctx, c, p) })
	demoWrite(ctx, c, p)
	both.Wait()
	return nil
}

// demoWatchHosts prints a line whenever the state of a host changes.
func demoWatchHosts(ctx context.Context, c *rig.Cluster, p *demoPrinter) {
	before := map[string]hostStatus{}
	tick := time.NewTicker(demoPollInterval)
	defer tick.Stop()
	for {
		for _, h := range c.Hosts {
			s := inspectHost(ctx, c, h)
			if ctx.Err() != nil {
				return
			}
			old, known := before[h.Name]
			before[h.Name] = s
			if !known {
				continue
			}
			if s.server != old.server {
				p.print("%s: PostgreSQL changed from %s to %s", h.Name, old.server, s.server)
			}
			if s.member != old.member {
				p.print("%s: pgproxy %s", h.Name, s.member)
			}
			if s.holdsVIP != old.holdsVIP && s.holdsVIP {
				p.print("%s: acquired the virtual IP %s", h.Name, c.VIP)
			} else if s.holdsVIP != old.holdsVIP {
				p.print("%s: released the virtual IP %s", h.Name, c.VIP)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// demoWrite inserts a row every demoWriteInterval. It reconnects only if the connection is lost.
func demoWrite(ctx context.Context, c *rig.Cluster, p *demoPrinter) {
	var conn *pgx.Conn
	defer func() { demoClose(conn) }()
	tick := time.NewTicker(demoWriteInterval)
	defer tick.Stop()
	var last time.Time
	var server string
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if conn == nil || conn.IsClosed() {
			var err error
			if conn, err = demoConnect(ctx, c); err != nil {
				continue
			}
		}
		asking, cancel := context.WithTimeout(ctx, 2*time.Second)
		var by string
		err := conn.QueryRow(asking, "INSERT INTO demo DEFAULT VALUES RETURNING coalesce(host(inet_server_addr()), '')").Scan(&by)
		cancel()
		if err != nil {
			if ctx.Err() == nil {
				p.print("writer: %v", err)
			}
			continue
		}
		if gap := time.Since(last); !last.IsZero() && (gap > demoGapThreshold || by != server) {
			p.print("writer: no row was acknowledged for %.2f s; writes now go to %s", gap.Seconds(), by)
		}
		last, server = time.Now(), by
	}
}

func demoConnect(ctx context.Context, c *rig.Cluster) (*pgx.Conn, error) {
	conn, err := pgx.ConnectConfig(ctx, c.ClientConfig(c.VIP, rig.ProxyPort, 2*time.Second))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", c.VIP, err)
	}
	asking, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	_, err = conn.Exec(asking, "CREATE TABLE IF NOT EXISTS demo (id bigserial PRIMARY KEY, at timestamptz DEFAULT clock_timestamp())")
	if err != nil {
		demoClose(conn)
		return nil, fmt.Errorf("create table: %w", err)
	}
	return conn, nil
}

// demoClose closes conn, waiting at most one second for a peer that does not respond.
func demoClose(conn *pgx.Conn) {
	if conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.Close(ctx) // no write is pending, so an error does not matter
}
