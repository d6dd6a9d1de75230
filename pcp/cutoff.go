package pcp

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// CutOffAfter is for how long a member may have had no lease before it says so: a change of the
// leader takes less.
const CutOffAfter = 2 * time.Second

// cutOffHeader carries a CutOff in JSON beside the answer to a question.
const cutOffHeader = "Pgproxy-Cut-Off"

// CutOff tells that a member is not connected with a majority of the members. What it knows of the
// cluster may be old: the others may have another primary.
type CutOff struct {
	Member  string    `json:"member"`
	Since   time.Time `json:"since"`
	Primary string    `json:"primary"`         // that it has last heard of; "" none
	Others  []string  `json:"others"`          // members that may know more; where New is set, those that are missing
	New     bool      `json:"new,omitempty"`   // it has never been connected with them, as before a new cluster begins
	Fault   string    `json:"fault,omitempty"` // a fault of its own that costs it its lease, such as a full data_dir
}

func (c *CutOff) Error() string {
	if c.Fault != "" {
		return fmt.Sprintf("%s CANNOT SERVE since %s UTC: %s.", c.Member, c.Since.UTC().Format(time.DateTime), c.Fault)
	}
	if c.New && len(c.Others) == 0 {
		return c.Member + " knows no cluster yet, and waits for the other members to take it in."
	} else if c.New {
		return fmt.Sprintf("%s waits for %s: a new cluster begins when all members are there.", c.Member, strings.Join(c.Others, " and "))
	}
	text := fmt.Sprintf("%s HAS NO MAJORITY since %s UTC: ", c.Member, c.Since.UTC().Format(time.DateTime))
	if c.Primary != "" {
		text += fmt.Sprintf("%s was the primary then, another one may have been promoted.", c.Primary)
	} else {
		text += "there was no primary then, one may have been promoted."
	}
	if len(c.Others) > 0 {
		text += " Ask " + strings.Join(c.Others, " or ") + "."
	}
	return text
}

// cutOff returns nil while the member of deps is connected with a majority, or was a moment ago.
func (d *Deps) cutOff() *CutOff {
	since := d.LeaseEnd()
	if time.Since(since) < CutOffAfter {
		return nil
	}
	c := &CutOff{Member: d.Member, Since: since, Primary: d.Cluster.State().Primary, New: d.Cluster.State().Epoch == 0, Fault: d.fault()}
	for _, m := range d.Watchdog().Members {
		if m.Name != d.Member && m.State != stateNone {
			c.Others = append(c.Others, m.Name)
		}
	}
	return c
}

// tell puts it beside the answer to a question.
func (c *CutOff) tell(h http.Header) error {
	data, err := json.Marshal(c)
	if err != nil {
		return fmt.Errorf("encode answer: %w", err)
	}
	h.Set(cutOffHeader, string(data))
	return nil
}

// cutOffOf reads what tell has written; nil: nothing.
func cutOffOf(h http.Header) *CutOff {
	c := new(CutOff)
	if json.Unmarshal([]byte(h.Get(cutOffHeader)), c) != nil {
		return nil
	}
	return c
}

// nodes returns the backends as far as this member knows them. When it is cut off it tells nobody's role,
// and no status of a server that it does not reach.
func (d *Deps) nodes(cut *CutOff) []Node {
	observed := d.Observations()
	rows := Nodes(d.Cluster.State(), observed)
	if cut == nil {
		return rows
	}
	for i := range rows {
		n := &rows[i]
		if n.Role != cluster.RoleUnknown.String() {
			n.Was = n.Role
		}
		n.Role, n.LagBytes, n.LagSeconds = cluster.RoleUnknown.String(), nil, nil
		if o := observed[n.Name]; !o.Alive || o.Address != n.Address {
			n.Status = statusNotReached
		}
	}
	return rows
}

// statusNotReached is the status of a server about which a member that is cut off knows nothing.
const statusNotReached = "unknown"
