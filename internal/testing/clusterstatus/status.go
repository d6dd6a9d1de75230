// Package clusterstatus reads the output of pgproxy status -o json, and defines a healthy cluster for all tests. A test
// that is not about wording asks it for the kind of a problem, and does not match the text of status.
package clusterstatus

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Status is the part of the output that tests use.
type Status struct {
	Nodes    []Node
	Watchdog struct {
		Members   []Member
		Operation *struct{ Kind, Step string }
	}
	Tasks          map[string]string
	Trouble, Notes []Finding
	CutOff         *struct{} `json:"cut_off"`
	Sites          []Site
	FailoverCheck  struct {
		Answer, Text string
		Checked      time.Time
	} `json:"failover_check"`
}

// A Node is a server, as a member sees it.
type Node struct {
	Name, Address, Status, Role string
	Replication                 string `json:"replication_state"` // pg_stat_replication.state
	Sync                        string `json:"sync_state"`
}

// A Member is a pgproxy process.
type Member struct{ Name, State, Site string }

// Votes reports whether the member is a voter that has contact with the leader.
func (m Member) Votes() bool { return m.State == "leader" || m.State == "follower" }

// A Finding is a problem or a note.
type Finding struct{ Kind, Node, Member, Reason string }

// A Site is a data center.
type Site struct{ Name, Loss string }

// Parse reads the output of the command, which may be followed by other text. exit is the command's error. Parse returns an
// error unless the command has failed exactly if there is a problem or no majority.
func Parse(output string, exit error) (s Status, err error) {
	err = json.NewDecoder(strings.NewReader(output)).Decode(&s)
	if err != nil || s.Notes == nil {
		return s, errors.Join(fmt.Errorf("pgproxy status prints %q, want its JSON", output), err, exit)
	}
	if wantFailure := len(s.Trouble) > 0 || s.CutOff != nil; (exit != nil) != wantFailure {
		return s, errors.Join(fmt.Errorf("the exit status of pgproxy status does not match its problems %+v", s.Trouble), exit)
	}
	return s, nil
}

// Healthy returns nil if the cluster is healthy:
//
//  1. The responding member has a majority, and no member is lost or still joining.
//  2. The cluster is settled.
//  3. There is no problem, except those of the tolerated kinds.
func (s Status) Healthy(tolerated ...string) error {
	if s.CutOff != nil {
		return errors.New("the member has no majority")
	}
	for _, m := range s.Watchdog.Members {
		if onlyListed := m.State == "not a member"; !m.Votes() && !onlyListed {
			return fmt.Errorf("the member %s is %s, want it to vote", m.Name, m.State)
		}
	}
	for _, f := range s.Trouble {
		if !slices.Contains(tolerated, f.Kind) {
			return fmt.Errorf("there is the problem %+v, want none", f)
		}
	}
	return s.Settled()
}

// Settled returns nil if the servers replicate, and neither an operation nor an agent's task is in progress.
func (s Status) Settled() error {
	if o := s.Watchdog.Operation; o != nil || len(s.Tasks) > 0 {
		return fmt.Errorf("the operation is %+v and the tasks are %v, want none", o, s.Tasks)
	}
	_, err := Replicating(s.Nodes)
	return err
}

// Replicating returns the primary if all servers are up, one is the primary, and all others stream.
func Replicating(nodes []Node) (Node, error) {
	var primaries []Node
	for _, n := range nodes {
		switch {
		case n.Status != "up":
			return Node{}, fmt.Errorf("%s is %s, want up", n.Address, n.Status)
		case n.Role == "primary":
			primaries = append(primaries, n)
		case n.Replication != "streaming":
			return Node{}, fmt.Errorf("the replication of %s is %q, want streaming", n.Address, n.Replication)
		}
	}
	if len(primaries) != 1 {
		return Node{}, fmt.Errorf("the primaries are %+v, want one", primaries)
	}
	return primaries[0], nil
}

// HasServers returns an error unless the cluster has n servers.
func (s Status) HasServers(n int) error {
	if len(s.Nodes) != n {
		return fmt.Errorf("the servers are %+v, want %d", s.Nodes, n)
	}
	return nil
}

// Primary returns the name of the primary, or "" if none is up.
func (s Status) Primary() string {
	for _, n := range s.Nodes {
		if n.Role == "primary" && n.Status == "up" {
			return n.Name
		}
	}
	return ""
}

// Shows returns an error unless there is a problem or a note of the given kind. If host is not empty, the finding must be
// about that server or member.
func (s Status) Shows(kind, host string) error {
	all := slices.Concat(s.Trouble, s.Notes)
	for _, f := range all {
		if f.Kind == kind && slices.Contains([]string{"", f.Node, f.Member}, host) {
			return nil
		}
	}
	return fmt.Errorf("the problems and notes are %+v, want %s", all, strings.TrimSpace(kind+" "+host))
}
