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
