package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// store writes the members' files to the archive target, with the last state that the release has computed.
func store(ctx context.Context, c *rig.Cluster, level int, target string) error {
	h1, h2, h3 := c.Hosts[0], c.Hosts[1], c.Hosts[2]
	index, state, err := lastSnapshot(h3)
	if err != nil {
		return err
	}
	var got struct{ Format, Timeline int }
	if err := json.Unmarshal(state, &got); err != nil {
		return fmt.Errorf("read the last state: %w", err)
	}
	if got.Format != level || got.Timeline != 2 {
		return fmt.Errorf("the last state has level %d and timeline %d, want %d and 2", got.Format, got.Timeline, level)
	}
	if err := errors.Join(checkLogEnd(h1, index), checkLogEnd(h2, index), os.WriteFile(filepath.Join(c.Dir(), "state.json"), state, 0o644)); err != nil {
		return err
	}
	args := []string{"-czf", target, "-C", c.Dir(), "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "state.json", "h1.secret"}
	for _, h := range c.Hosts {
		args = append(args, h.Name+"/pgproxy", h.Name+"/pgproxy-shared", h.Name+"/pgproxy.yaml")
	}
	return command(ctx, "tar", args...)
}

// lastSnapshot returns the index and the contents of the newest snapshot of h. The index is 0 if there is none.
func lastSnapshot(h *rig.Host) (index uint64, state []byte, err error) {
	snapshots, err := raft.NewFileSnapshotStore(h.MemberDir, 1, io.Discard)
	if err != nil {
		return 0, nil, err
	}
	list, err := snapshots.List()
	if err != nil || len(list) == 0 {
		return 0, nil, err
	}
	meta, data, err := snapshots.Open(list[0].ID)
	if err != nil {
		return 0, nil, err
	}
	state, err = io.ReadAll(data)
	return meta.Index, state, errors.Join(err, data.Close())
}

// checkLogEnd returns an error unless the Raft log of h has the entry index, and no command after it.
func checkLogEnd(h *rig.Host, index uint64) error {
	<-h.MemberEnded()
	log, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(h.MemberDir, "raft.db"), BoltOptions: &bbolt.Options{ReadOnly: true}})
	if err != nil {
		return err
	}
	defer log.Close()
	last, err := log.LastIndex()
	for ; err == nil && last > index; last-- {
		var entry raft.Log
		if err = log.GetLog(last, &entry); entry.Type == raft.LogCommand {
			break
		}
	}
	if err == nil && last != index {
		return fmt.Errorf("the Raft log of %s ends at entry %d, and the last state at %d; run the command again", h.Name, last, index)
	}
	return err
}
