package host

import (
	"errors"

	"github.com/pgproxy/pgproxy/pcp"
)

// IsConnected reports whether m is the leader or a follower.
func IsConnected(m pcp.Member) bool { return m.State == "leader" || m.State == "follower" }

// IsMember reports whether m belongs to the cluster. The status also lists hosts that are only configured.
func IsMember(m pcp.Member) bool { return m.State != "not a member" }

// IsSynchronous reports whether commits wait for the standby n, alone or as one of a quorum.
func IsSynchronous(n pcp.Node) bool { return n.SyncState == "sync" || n.SyncState == "quorum" }

// IsOperatorsChoice reports whether commits wait for the standby n because of the operator's own
// synchronous_standby_names. Only a standby that pgproxy has chosen has a SyncSince.
func IsOperatorsChoice(n pcp.Node) bool { return IsSynchronous(n) && n.SyncSince == nil }

// IsStreaming reports whether n is a standby that is up and streams.
func IsStreaming(n pcp.Node) bool { return n.Status == "up" && n.ReplicationState == "streaming" }

// IgnoreCutOff returns err, or nil if err only says that the responding member has no majority.
func IgnoreCutOff(err error) error {
	if _, cut := errors.AsType[*pcp.CutOff](err); cut {
		return nil
	}
	return err
}
