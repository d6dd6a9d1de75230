package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// awaitStandbyFollows creates a table on the primary, and waits until the standby h3 has the table and is
// reported as up.
func (s *modelCluster) awaitStandbyFollows(primary, table string) {
	s.t.Helper()
	s.await(primary)
	_, err := s.Host(primary).QueryApp(s.t.Context(), "CREATE TABLE "+table+" AS SELECT 1")
	s.must(err)
	await.Until(s.t, "h3 follows "+primary, func(ctx context.Context) error {
		if _, err := s.Host("h3").QueryApp(ctx, "TABLE "+table); err != nil {
			return err
		}
		nodes, err := s.Nodes(ctx)
		if err == nil && nodes[2].Status != "up" {
			err = fmt.Errorf("it is %+v", nodes[2])
		}
		return err
	})
}

// reconfigure rewrites the configuration files of all members, with or without the DRBD settings. It reloads
// the third member and restarts the two members that have the disk.
func (s *modelCluster) reconfigure(storage bool) {
	s.t.Helper()
	for _, h := range s.Hosts {
		s.configure(h, storage)
	}
	s.pcp("reload")
	for _, h := range s.hosts() {
		s.must(h.StopMember(s.t.Context()))
		s.must(h.StartMember())
		await.Until(s.t, h.Name+" is a member again", func(ctx context.Context) error {
			_, err := h.Get(ctx, "/readyz")
			return err
		})
	}
	await.Until(s.t, "the cluster has the files", func(ctx context.Context) error {
		events, err := s.Hosts[2].PCP(ctx, "events")
		if err == nil && strings.LastIndex(events, "storage none -> drbd") > strings.LastIndex(events, "storage drbd -> none") != storage {
			err = errors.New("it has not")
		}
		return err
	})
}

// TestStandbyTakesOverByOrder checks that a streaming standby follows the server when it moves between the
// DRBD hosts, and is promoted only by an operator's command. It then returns to the DRBD disk by the
// procedure in docs/drbd.md.
func TestStandbyTakesOverByOrder(t *testing.T) {
	pgtest.Long(t)
	s := startModelCluster(t, true)
	s.awaitStandbyFollows("h1", "first")
	s.awaitDisksInSync()

	t.Log("the server moves, and the standby follows")
	s.pcp("promote", "h2")
	s.awaitStandbyFollows("h2", "moved")
	if out, err := s.Hosts[2].PCP(t.Context(), "promote", "h3"); err == nil || !strings.Contains(out, "--accept-loss") {
		t.Errorf("promote h3 ends with %v and says %q, want a refusal", err, out)
	}

	t.Log("the host is lost while the other disk is behind: only an order has the standby take over")
	s.with(func(p *drbdpair.Pair) { p.Cut(); p.Notice() })
	s.awaitProblem("disk_behind", "h1", "h1: its DRBD disk lacks recent commits")
	await.Until(s.t, "h2 writes again", func(context.Context) error {
		if s.Host("h2").ServerFrozen() {
			return errors.New("it is frozen")
		}
		return nil
	})
	s.awaitStandbyFollows("h2", "alone")
	s.powerOff(1)
	s.awaitProblem("not_replaced", "h2", "pgproxy promote h3 --accept-loss")
	control := filepath.Join(s.disk, "pg/global/pg_control")
	before, err := os.ReadFile(control)
	s.must(err)
	s.pcp("promote", "h3", "--accept-loss")
	s.await("h3")
	w := write(t, s.connect)
	awaitWrite(t, w)

	t.Log("the host is back: the disks become the same, and nobody mounts them")
	s.with((*drbdpair.Pair).Join)
	s.must(s.Host("h2").StartMember())
	s.awaitProblem("disk_aside", "h2", "h2: a standby has replaced the server")
	await.Until(s.t, "both disks are up to date", func(ctx context.Context) error {
		s.with((*drbdpair.Pair).Sync)
		nodes, err := s.Hosts[2].PCP(ctx, "nodes")
		if err == nil && strings.Count(nodes, "up to date") != 2 {
			err = errors.New(nodes)
		}
		return err
	})
	s.with(func(p *drbdpair.Pair) {
		if p.Host(0).Mounted() || p.Host(1).Mounted() {
			t.Errorf("the disk is mounted:\n%v\n%v", p.Host(0), p.Host(1))
		}
	})

	t.Log("the way back")
	s.pcp("detach", "h1")
	s.pcp("detach", "h2")
	s.reconfigure(false)
	s.mount(0)
	awaitWrite(t, w)
	if after, err := os.ReadFile(control); err != nil || !bytes.Equal(before, after) {
		t.Errorf("the server on the disk was started or changed before an operator has given it up: %v", err)
	}
	s.pcp("recover", "h1")
	s.pcp("promote", "h1")
	s.reconfigure(true)
	s.pcp("attach", "h2")
	s.awaitStandbyFollows("h1", "back")
	s.awaitDisksInSync()
	s.pcp("promote", "h2")
	s.awaitStandbyFollows("h2", "again")
	awaitWrite(t, w)
	w.Finish(0)
}
