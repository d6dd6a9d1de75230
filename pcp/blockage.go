package pcp

import "github.com/pgproxy/pgproxy/internal/cluster"

// whyBlocked returns a clause if all other members report a blockage on their way to a member, and none between them.
// Otherwise it returns "".
func whyBlocked(reports cluster.Reports, member string) (why string) {
	for from, r := range reports {
		if from == member {
			continue
		}
		for _, l := range r.MemberLinks {
			if l.To != member && r.BlockageToMember(l.To).Lasted(0) {
				return ""
			}
		}
		if !r.BlockageToMember(member).Lasted(0) {
			return ""
		}
		why = "the network to " + member + " blocks new connections or large packets"
	}
	return why
}
