package takeover

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Compare returns an error if a takeover would give up commits that a responding server may have (S10). seen has a
// new probe of each backend, and empty lists the members that run without their data_dir. The result lists the
// stopped members whose standbys have no WAL that this member's server lacks. Their hosts may stay on.
func (s Situation) Compare(seen map[string]cluster.Observation, empty []string) (standbys []string, err error) {
	own := s.State.BackendOf(s.Member)
	if own == nil {
		return nil, nil // the takeover promotes no server
	}
	others := slices.DeleteFunc(slices.Clone(s.State.Backends), func(b cluster.Backend) bool { return b.Name == own.Name || !seen[b.Name].Alive })
	stays := false
	for _, b := range others {
		switch o := seen[b.Name]; {
		case !o.Ready || o.Role != cluster.RolePrimary:
		case b.Name == s.State.Primary && (b.Agent == "" || slices.Contains(empty, b.Agent)):
			stays = true // its host has no member that could take over
		default:
			return nil, fmt.Errorf("%s responds as a primary; %s", b.Name, alternatives(b))
		}
	}
	if stays {
		return nil, nil
	}
	// The refusal names the standby with the most WAL.
	slices.SortStableFunc(others, func(a, b cluster.Backend) int { return compareWAL(seen[b.Name], seen[a.Name]) })
	for _, b := range others {
		if b.Rebuild {
			continue
		}
		if err := s.compareStandby(own.Name, seen[own.Name], b, seen[b.Name]); err != nil {
			return nil, err
		}
		if b.Agent != "" && !slices.Contains(empty, b.Agent) {
			standbys = append(standbys, b.Agent)
		}
	}
	slices.Sort(standbys)
	return standbys, nil
}

// compareStandby returns an error unless the server own has all WAL of the standby b. mine and theirs are their probes.
func (s Situation) compareStandby(own string, mine cluster.Observation, b cluster.Backend, theirs cluster.Observation) error {
	// The probe of a restarted standby does not show WAL that it has yet to replay, but its agent knows of it.
	if l := s.Local; l != nil && l.Server == cluster.ServerStandby {
		mine.Timeline, mine.LSN = max(mine.Timeline, l.Timeline), max(mine.LSN, l.End)
	}
	switch {
	case !theirs.Ready:
		return fmt.Errorf("%s responds, but its WAL position cannot be read (%s); wait until it accepts connections, or stop that server and add --ignore-stopped to give up its WAL",
			b.Name, theirs.Failure())
	case theirs.SystemID != s.State.SystemID:
		return nil
	case theirs.Timeline > max(mine.Timeline, s.State.Timeline):
		return fmt.Errorf("%s has WAL of timeline %d, which %s lacks; %s", b.Name, theirs.Timeline, own, alternatives(b))
	case s.hasPrimary():
		return nil // its agent compares it with the standbys before it starts
	case !mine.Ready:
		return fmt.Errorf("%s does not respond, so its WAL cannot be compared with that of %s; start %[1]s and repeat the command, or %[3]s", own, b.Name, alternatives(b))
	// A demoted primary never streams, but has replayed all its WAL before it accepts connections.
	case theirs.LSN <= mine.LSN && theirs.EndUnknown && b.Name != s.State.LastPrimary():
		return fmt.Errorf("%s has not streamed since its start, so it may have WAL beyond %v; wait for its replay, or %s", b.Name, theirs.LSN, alternatives(b))
	case theirs.LSN <= mine.LSN:
		return nil
	case theirs.Timeline < s.State.Timeline && !s.State.Ancestor(theirs.Timeline, theirs.LSN):
		return fmt.Errorf("%s has WAL that %s lacks, but of the earlier timeline %d; stop that server and add --ignore-stopped to give up its WAL", b.Name, own, theirs.Timeline)
	}
	return fmt.Errorf("%s has more WAL than %s (%v against %v); %s", b.Name, own, theirs.LSN, mine.LSN, alternatives(b))
}

// alternatives returns the operator's choices if the server b prevents a takeover.
func alternatives(b cluster.Backend) string {
	giveUp := "stop that server and add --ignore-stopped to give up its commits"
	if b.Agent == "" {
		return giveUp
	}
	return "start pgproxy on " + b.Agent + " and, if the majority is still missing, take over there, or " + giveUp
}

func compareWAL(a, b cluster.Observation) int {
	return cmp.Or(cmp.Compare(a.Timeline, b.Timeline), cmp.Compare(a.LSN, b.LSN))
}
