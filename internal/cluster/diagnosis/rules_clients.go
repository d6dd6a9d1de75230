package diagnosis

import "strconv"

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
