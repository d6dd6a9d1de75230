package setup

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/hbablock"
	"github.com/pgproxy/pgproxy/internal/invite"
)

// An adoption makes a standby of the cluster's primary a member without a copy. The standby keeps its data, its
// settings and its HBA rules.
type adoption struct {
	found serverState
	block string // pgproxy's block in the primary's HBA file; empty if it has none
}

// isStandby reports whether the data directory belongs to a standby.
func (s *Server) isStandby() bool { return exists(filepath.Join(s.DataDirectory, "standby.signal")) }

// reconnectTimeout is how long a standby may need to stream again, for example after init has restarted the primary.
const reconnectTimeout = 15 * time.Second

// awaitStreaming gives a running standby time to connect to its primary. inspectStandby reports the result.
func awaitStreaming(ctx context.Context, s *Server) {
	_ = Await(ctx, reconnectTimeout, func(ctx context.Context) error {
		if found, err := inspectServer(ctx, s); err == nil && !found.Streams {
			return errors.New("the local standby does not stream")
		}
		return nil
	})
}

// inspectStandby returns an error unless the local server streams from the primary of this cluster. The system
// identifier alone does not show that: a promoted copy has the same one, and the agent would rewind its standby.
func (j *joining) inspectStandby(ctx context.Context, p *invite.Preview) (*adoption, error) {
	s := j.server
	refuse := func(format string, args ...any) error {
		return fmt.Errorf("%s is a standby, but %s\npgproxy join adopts only a running standby that streams from the primary %s. "+
			"To get a new copy instead, stop the server and move the directory away", s.DataDirectory, fmt.Sprintf(format, args...), p.Primary)
	}
	if !s.Running(ctx) {
		return nil, refuse("its server is not running")
	}
	found, err := inspectServer(ctx, s)
	if err != nil {
		return nil, err
	}
	isOurs := func(client string) bool {
		return slices.ContainsFunc(j.host.networks, func(n network) bool { return n.prefix.Addr().String() == client })
	}
	switch {
	case uint64(found.SystemID) != p.SystemID:
		return nil, refuse("it belongs to another cluster: its system identifier is %d, and not %d", uint64(found.SystemID), p.SystemID)
	case !found.Standby || !found.Streams:
		return nil, refuse("it does not stream")
	case p.MemberAddresses == nil:
		return nil, refuse("%s runs an earlier release of pgproxy, which cannot confirm that; upgrade it", p.Member)
	case !slices.ContainsFunc(p.Needs.Standbys, isOurs):
		return nil, refuse("pg_stat_replication on the primary shows no standby with an address of this host")
	case len(p.ServerFiles) > 0 && found.Settings["ssl"] != "on":
		return nil, errors.New("pgproxy offers TLS with each server's own certificate, but this standby has none; set ssl = on")
	}
	if _, err := inspectAccess(s, found, nil); err != nil { // A restart would fail with an invalid file.
		return nil, err
	}
	return &adoption{found: found}, nil
}

// adoptionSteps returns the steps that prepare the standby for the cluster.
func (j *joining) adoptionSteps(ctx context.Context, p *invite.Preview) ([]Step, error) {
	s, file := j.server, j.adopted.found.Settings["hba_file"]
	settings, err := settingSteps(ctx, s, j.adopted.found)
	if err != nil {
		return nil, err
	}
	rules := Step{Title: "Keep this server's settings and HBA rules, which pgproxy config diff compares with the primary's", Do: func(ctx context.Context) error {
		if j.adopted.block == "" {
			return nil
		}
		var cutErr error
		err := EditFile(file, func(old string) string {
			var before, after string
			if before, _, after, cutErr = hbablock.Cut(old); cutErr != nil {
				return old
			}
			return j.adopted.block + before + after
		})
		if err = errors.Join(err, cutErr); err == nil {
			_, err = s.SQL(ctx, "postgres", "SELECT pg_reload_conf()")
		}
		return err
	}}
	if p.HBABlock {
		a, err := inspectAccess(s, j.adopted.found, nil)
		if err != nil {
			return nil, err
		}
		rules.Details = slices.Concat([]string{"copy pgproxy's block from the primary to the top of " + file, membersNote}, a.exposureNotes())
	} else {
		rules.Details = []string{"the primary's pg_hba.conf has no block of pgproxy, so " + file + " must admit the members already"}
	}
	return slices.Concat([]Step{rules}, settings, []Step{s.HandOver(j.blockFile(p))}), nil
}

// prepareAdoption takes pgproxy's block from the primary's configuration.
func (j *joining) prepareAdoption(o *invite.Offer) (err error) {
	for _, f := range o.Postgres.Files {
		if f.Path == o.Postgres.HBAFile {
			_, j.adopted.block, _, err = hbablock.Cut(string(f.Content))
		}
	}
	return err
}
