package setup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/postgres/hbablock"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// An adoption makes a standby of the cluster's primary a member without a copy. The standby keeps its data, its
// settings and its HBA rules.
type adoption struct {
	*access
	block string // pgproxy's block in the primary's HBA file; empty if it has none
}

// reconnectTimeout is how long a standby may need to stream again, for example after init has restarted the primary.
const reconnectTimeout = 15 * time.Second

// awaitStreaming gives a running standby time to connect to its primary. inspectStandby reports the result.
func awaitStreaming(ctx context.Context, s *host.Server) {
	_ = dialog.Await(ctx, reconnectTimeout, func(ctx context.Context) error {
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
		return slices.ContainsFunc(j.host.networks, func(n network) bool { return !n.prefix.Addr().IsLoopback() && n.prefix.Addr().String() == client })
	}
	switch {
	case uint64(found.SystemID) != p.SystemID:
		return nil, refuse("it belongs to another cluster: its system identifier is %d, and not %d", uint64(found.SystemID), p.SystemID)
	case !found.Standby || !found.Streams:
		return nil, refuse("it does not stream")
	case !slices.ContainsFunc(p.Needs.Standbys, isOurs):
		return nil, refuse("pg_stat_replication on the primary shows no standby with an address of this host")
	case !leadsToPrimary(ctx, found.SenderHost, p):
		return nil, refuse("it streams from %s, which is none of the primary's known addresses; set primary_conninfo to %s", found.SenderHost, p.PrimaryAddress)
	case (len(p.ServerFiles) > 0 || p.BlockNeedsTLS) && found.Settings["ssl"] != "on":
		return nil, errors.New("the cluster needs TLS on each server, but this standby has none; set ssl = on")
	}
	a, err := inspectAccess(s, found, nil)
	return &adoption{access: a}, err
}

// leadsToPrimary reports whether a host name or IP address is one of the primary's, or a virtual IP.
func leadsToPrimary(ctx context.Context, host string, p *invite.Preview) bool {
	known := []string{hostOf(p.PrimaryAddress), hostOf(replicationSource(p))}
	for _, v := range p.VIPs {
		address, _, _ := strings.Cut(v, "/")
		known = append(known, address)
	}
	theirs := resolveHost(ctx, host)
	return slices.ContainsFunc(known, func(name string) bool {
		return slices.ContainsFunc(resolveHost(ctx, name), func(address string) bool { return slices.Contains(theirs, address) })
	})
}

// resolveHost returns the IP addresses of a host. An unknown name has none.
func resolveHost(ctx context.Context, name string) []string {
	addresses, _ := net.DefaultResolver.LookupHost(ctx, name)
	return addresses
}

// ruleDifferences returns lines for the plan if a standby has other HBA rules than the primary.
func ruleDifferences(rules []auth.Line, primary []string) (notes []string) {
	var own []string
	for _, l := range rules {
		own = append(own, member.PublicRule(l))
	}
	if slices.Equal(own, primary) {
		return nil
	}
	notes = []string{"WARNING: after a failover, direct clients get this server's rules, which differ from the primary's in their order or in these lines:"}
	only := func(where string, these, others []string) {
		for _, rule := range these {
			if !slices.Contains(others, rule) {
				notes = append(notes, "  only "+where+": "+rule)
			}
		}
	}
	only("here", own, primary)
	only("on the primary", primary, own)
	return notes
}

// adoptionSteps returns the steps that prepare the standby for the cluster.
func (j *joining) adoptionSteps(ctx context.Context, p *invite.Preview) ([]dialog.Step, error) {
	s, file := j.server, j.adopted.file
	settings, err := settingSteps(ctx, s, j.adopted.found)
	if err != nil {
		return nil, err
	}
	rules := dialog.Step{Title: "Keep this server's settings and HBA rules, which pgproxy config diff compares with the primary's", Do: func(ctx context.Context) error {
		if j.adopted.block == "" {
			return nil
		}
		var cutErr error
		err := s.Owner.EditFile(file, func(old string) string {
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
	rules.Details = []string{"the primary's pg_hba.conf has no block of pgproxy, so " + file + " must admit the members already"}
	if p.HBABlock {
		rules.Details = []string{"copy pgproxy's block from the primary to the top of " + file, membersNote}
	}
	rules.Details = slices.Concat(rules.Details, j.adopted.exposureNotes(), ruleDifferences(j.adopted.rules, p.HBARules))
	if p.Needs.Feedback {
		settings = append(feedbackSteps(s, j.adopted.found), settings...)
	}
	if p.ServerTLS {
		settings = append(settings, j.adopted.serverTLSSteps(ctx, j.host.backend.text("address"))...)
	}
	return slices.Concat([]dialog.Step{rules}, settings, []dialog.Step{s.HandOver(j.blockFile(p))}), nil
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
