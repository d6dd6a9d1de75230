package pgpool

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
	"github.com/pgproxy/pgproxy/pcp"
)

// weightScale is the value by which the pcp_* tools divide weights. It is glibc's RAND_MAX.
const weightScale = 1<<31 - 1

// nodeInfo returns the response to pcp_node_info for one node, or for all nodes if id is "-1".
func (o *operator) nodeInfo(ctx context.Context, id string) ([]byte, error) {
	nodes, checked, err := o.nodes(ctx)
	if err != nil {
		return nil, err
	}
	total := 0
	for _, n := range nodes {
		total += n.Weight
	}
	first, last := 0, len(nodes)-1
	if id != "-1" {
		if first, err = parseIndex(id, len(nodes)); err != nil {
			return nil, err
		}
		last = first
	}
	answer := message('i', "ArraySize", strconv.Itoa(last-first+1))
	for i := first; i <= last; i++ {
		n, h := nodes[i], checked[i]
		address, _ := pgaddr.Parse(n.Address) // the address was validated with the configuration
		status, quarantine := statusNumber(n.Status)
		fields := []string{
			"NodeInfo", address.Host, address.Port, status, quarantine, probeStatus(h),
			fmt.Sprintf("%f", float64(n.Weight)/float64(max(total, 1))*weightScale), roleNumber(n.Role), h.Role,
		}
		if o.version != pcp.Pgpool43 {
			fields = append(fields, "0") // "0" means that the replication delay is in bytes
		}
		answer = append(answer, message('i', append(fields, strconv.FormatUint(valueOf(n.LagBytes), 10),
			n.ReplicationState, n.SyncState, strconv.FormatInt(n.Since.Unix(), 10))...)...)
	}
	return append(answer, message('i', commandComplete)...), nil
}

// nodes returns the backends and their health, in the same order.
func (o *operator) nodes(ctx context.Context) ([]pcp.Node, []pcp.Health, error) {
	nodes, err := o.client.Nodes(ctx)
	if err != nil {
		return nil, nil, err
	}
	checked, err := o.client.Health(ctx)
	if err == nil && len(checked) != len(nodes) {
		err = errors.New("the list of backends is changing; try again")
	}
	return nodes, checked, err
}

// statusNumber converts a backend status to pgpool-II's status code (1 waiting, 2 up, 3 down) and quarantine
// flag. A quarantined node counts as down.
func statusNumber(status string) (number, quarantine string) {
	switch status {
	case cluster.StatusWaiting.String():
		return "1", "0"
	case cluster.StatusUp.String():
		return "2", "0"
	case cluster.StatusQuarantined.String():
		return "3", "1"
	}
	return "3", "0"
}

func roleNumber(role string) string {
	if role == cluster.RolePrimary.String() {
		return "2"
	}
	return "3"
}

// probeStatus returns "up", "down" or "unknown" according to the last probe, regardless of the backend's
// status in the cluster state.
func probeStatus(h pcp.Health) string {
	switch {
	case h.Ready:
		return "up"
	case h.At == nil:
		return "unknown"
	}
	return "down"
}

func (o *operator) healthChecks(ctx context.Context, id string) ([]byte, error) {
	nodes, checked, err := o.nodes(ctx)
	if err != nil {
		return nil, err
	}
	i, err := parseIndex(id, len(nodes))
	if err != nil {
		return nil, err
	}
	n, h, c := nodes[i], checked[i], checked[i].Checks
	address, _ := pgaddr.Parse(n.Address) // the address was validated with the configuration
	number := func(n uint64) string { return strconv.FormatUint(n, 10) }
	milliseconds := func(seconds float64) string { return strconv.FormatInt(int64(seconds*1e3), 10) }
	return message('h', commandComplete, strconv.Itoa(i), address.Host, address.Port, n.Status, n.Role, stamp(&n.Since),
		number(c.Total), number(c.Success), number(c.Fail), number(c.Skip), number(c.Retry),
		fmt.Sprintf("%f", float64(c.Retry)/float64(max(c.Total, 1))), number(c.MaxRetry),
		milliseconds(c.MaxDuration), milliseconds(c.MinDuration), fmt.Sprintf("%f", c.AverageDuration*1e3),
		stamp(h.At), stamp(c.LastSuccess), stamp(c.LastSkip), stamp(c.LastFail)), nil
}

// sessions returns this member's sessions, sorted by ID. Each one is presented as a pgpool-II child process.
func (o *operator) sessions(ctx context.Context) ([]pcp.Session, error) {
	all, err := o.client.Sessions(ctx)
	if _, partial := errors.AsType[*pcp.Partial](err); partial {
		err = nil
	}
	all = slices.DeleteFunc(all, func(c pcp.Session) bool { return c.Member != o.Member })
	slices.SortFunc(all, func(a, b pcp.Session) int { return cmp.Compare(a.ID, b.ID) })
	return all, err
}

// processID returns the low 31 bits of a session ID, because the pcp_* tools expect a process ID.
func processID(c pcp.Session) string { return strconv.FormatUint(c.ID&(1<<31-1), 10) }

func (o *operator) processCount(ctx context.Context) ([]byte, error) {
	all, err := o.sessions(ctx)
	fields := []string{commandComplete, strconv.Itoa(len(all))}
	for _, c := range all {
		fields = append(fields, processID(c))
	}
	return message('n', fields...), err
}

// processInfo returns the response to pcp_proc_info for one session, or for all if id is "0". It has one row
// per server connection, and one row for a session without any.
func (o *operator) processInfo(ctx context.Context, id string) ([]byte, error) {
	all, err := o.sessions(ctx)
	if err != nil {
		return nil, err
	}
	nodes, err := o.client.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	var rows []byte
	count := 0
	for _, c := range all {
		number := processID(c)
		if id != "0" && id != number {
			continue
		}
		began, idle := stamp(&c.Began), "0"
		if c.State == "idle" && c.StateSeconds != nil {
			idle = strconv.Itoa(int(*c.StateSeconds))
		}
		host, port, _ := net.SplitHostPort(c.Client) // host and port are empty for a Unix socket client
		servers := strings.Fields(c.Backend)
		for i := range max(len(servers), 1) {
			node, pid := 0, "0"
			if i < len(servers) && i < len(c.ServerPIDs) {
				node = slices.IndexFunc(nodes, func(n pcp.Node) bool { return n.Name == servers[i] })
				pid = strconv.FormatUint(uint64(c.ServerPIDs[i]), 10)
			}
			statement := c.Statement
			if i < len(servers) && c.RunsOn != "" && c.RunsOn != servers[i] {
				statement = ""
			}
			count++
			rows = append(rows, message('p', "ProcessInfo", number, began, "1", strconv.Itoa(i), strconv.Itoa(max(node, 0)),
				c.Database, c.User, began, began, "", idle, "3", "0", "1", pid, "1", processStatus(c.State),
				"0", host, port, statement)...) // the last four fields were added in pgpool-II 4.5 and 4.7
		}
	}
	if count == 0 && id != "0" {
		return nil, fmt.Errorf("process %s not found", id)
	}
	return slices.Concat(message('p', "ArraySize", strconv.Itoa(count)), rows, message('p', commandComplete)), nil
}

// processStatus converts a session state to pgpool-II's process status.
func processStatus(state string) string {
	switch state {
	case "idle":
		return "Idle"
	case "idle in transaction":
		return "Idle in transaction"
	}
	return "Execute command"
}

// watchdog is the JSON document that pcp_watchdog_info expects.
type watchdog struct {
	NodeCount             int
	RemoteNodeCount       int
	MemberRemoteNodeCount int
	NodesRequireForQuorum int
	AliveNodeCount        int // number of other members that are alive
	QuorumStatus          int // 1 with a quorum, -1 without
	Escalated             int // 1 if this member holds a virtual IP
	LeaderNodeName        string
	LeaderHostName        string
	WatchdogNodes         []watchdogNode
}

type watchdogNode struct {
	ID               int
	NodeName         string
	HostName         string
	DelegateIP       string
	PgpoolPort       int
	WdPort           int
	Priority         int
	State            int
	StateName        string
	Membership       int // always 0, which means "member"
	MembershipString string
}

// watchdogInfo returns the response to pcp_watchdog_info for one member, or for all if id is "-1". This
// member has index 0.
func (o *operator) watchdogInfo(ctx context.Context, id string) ([]byte, error) {
	known, err := o.client.Watchdog(ctx)
	if _, cut := errors.AsType[*pcp.CutOff](err); err != nil && !cut {
		return nil, err
	}
	members := slices.Clone(known.Members)
	slices.SortStableFunc(members, func(a, b pcp.Member) int { return selfRank(b, o.Member) - selfRank(a, o.Member) })
	w := watchdog{
		RemoteNodeCount: len(members) - 1, MemberRemoteNodeCount: len(members) - 1, NodesRequireForQuorum: len(members)/2 + 1,
		QuorumStatus: -1, LeaderNodeName: "Not Set", LeaderHostName: "Not Set",
	}
	if known.Quorum {
		w.QuorumStatus = 1
	}
	port, _ := strconv.Atoi(o.Port)
	for i, m := range members {
		host, watchdogPort, _ := net.SplitHostPort(m.Address) // a standalone member has no address
		n := watchdogNode{ID: i, NodeName: m.Name, HostName: cmp.Or(host, m.Name), DelegateIP: strings.Join(m.VIP, " "), PgpoolPort: port, Priority: 1, MembershipString: "MEMBER"}
		n.WdPort, _ = strconv.Atoi(watchdogPort)
		n.State, n.StateName = memberState(m.State)
		if m.Name == known.Leader {
			w.LeaderNodeName, w.LeaderHostName = n.NodeName, n.HostName
		}
		switch {
		case i == 0:
			w.Escalated = min(len(m.VIP), 1)
		case n.State == stateLeader || n.State == stateStandby:
			w.AliveNodeCount++
		}
		w.WatchdogNodes = append(w.WatchdogNodes, n)
	}
	if id != "-1" {
		i, err := parseIndex(id, len(members))
		if err != nil {
			return nil, err
		}
		w.WatchdogNodes = w.WatchdogNodes[i : i+1]
	}
	w.NodeCount = len(w.WatchdogNodes)
	data, err := json.Marshal(w)
	return message('w', commandComplete, string(data)), err
}

// selfRank returns 1 if m has the given name and 0 otherwise, to sort this member first.
func selfRank(m pcp.Member, name string) int {
	if m.Name == name {
		return 1
	}
	return 0
}

// These are pgpool-II's codes for watchdog states.
const (
	stateJoining = 2
	stateLeader  = 4
	stateStandby = 7
	stateLost    = 8
)

func memberState(state string) (number int, name string) {
	switch state {
	case "leader":
		return stateLeader, "LEADER"
	case "follower":
		return stateStandby, "STANDBY"
	case "joining":
		return stateJoining, "JOINING"
	}
	return stateLost, "LOST"
}

// stamp formats t as pgpool-II does. It returns "" if t is nil or zero.
func stamp(t *time.Time) string {
	if t == nil || t.IsZero() {
		return ""
	}
	return t.Local().Format(time.DateTime)
}

func valueOf(n *uint64) uint64 {
	if n == nil {
		return 0
	}
	return *n
}
