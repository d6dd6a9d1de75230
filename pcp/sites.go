package pcp

import "github.com/pgproxy/pgproxy/internal/cluster/diagnosis"

// Site describes a data center of the cluster, and what its loss would cost now.
type Site struct {
	Name    string   `json:"name"`
	Members []string `json:"members"`
	// Loss is "nothing", "command" if writes would stop until an operator acts, or "commits" if acknowledged commits
	// could be lost.
	Loss string `json:"loss"`
	Text string `json:"text"` // the cost and its reason, for display
}

// SiteLosses returns the values of Site.Loss, from the lowest cost to the highest.
func SiteLosses() []string {
	return []string{string(diagnosis.CostNothing), string(diagnosis.CostCommand), string(diagnosis.CostCommits)}
}

func shownSites(s diagnosis.Snapshot) (all []Site) {
	for _, site := range diagnosis.Sites(s) {
		all = append(all, Site{Name: site.Name, Members: site.Members, Loss: string(site.Loss), Text: site.Text})
	}
	return all
}
