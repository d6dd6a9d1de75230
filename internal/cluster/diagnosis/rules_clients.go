package diagnosis

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// refusedClients notes the clients that a full primary or database has recently refused.
func refusedClients(s *Snapshot) []Finding {
	if s.RefusedClients == 0 {
		return nil
	}
	clients := strconv.Itoa(s.RefusedClients) + " clients"
	if s.RefusedClients == 1 {
		clients = "1 client"
	}
	return []Finding{found(Finding{Kind: "server_full", Since: s.RefusedSince}, clients)}
}

// unwatchedDatabases notes the members that have more databases in use than they can watch for schema changes.
func unwatchedDatabases(s *Snapshot) (all []Finding) {
	for _, member := range s.reporting() {
		if r := s.Reports[member]; r.Unwatched > 0 {
			all = append(all, found(Finding{Kind: "databases_unwatched", Member: member}, strconv.Itoa(r.Unwatched)))
		}
	}
	return all
}

// openAccess notes the keys with which an upgraded cluster still admits every address.
func openAccess(s *Snapshot) []Finding {
	var unrecorded []string
	for _, r := range s.Reports {
		unrecorded = append(unrecorded, r.OpenKeys...)
	}
	return OpenAccess(s.State.Shared, unrecorded)
}

// OpenAccess returns the note for the keys that are open in the shared configuration, or else for those that the members
// hold open until they can be shared. It returns nil if there are none.
func OpenAccess(shared *cluster.Shared, unrecorded []string) []Finding {
	const rest = "with the networks of your clients and your monitoring, other than those of the members"
	var detail string
	if keys := shared.OpenKeys(); len(keys) > 0 {
		detail = "to narrow that, run pgproxy config set '" + strings.Join(keys, "=[NETWORK, ...]' '") + "=[NETWORK, ...]' " + rest
	} else if keys := slices.Compact(slices.Sorted(slices.Values(unrecorded))); len(keys) > 0 {
		detail = "once all members are upgraded, pgproxy config set narrows that; until then, set " + strings.Join(keys, " and ") + " in each member's file when you upgrade it"
	} else {
		return nil
	}
	return []Finding{found(Finding{Kind: "open_access"}, detail)}
}
