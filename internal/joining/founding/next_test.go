package founding

import (
	"strings"
	"testing"
)

// threeCandidates returns the view of the host b, whose neighbors a and c are unused candidates.
func threeCandidates() View {
	v := View{Hosts: []string{"a", "b", "c"}, Seen: map[string]Sighting{}, NewID: "new"}
	for _, h := range v.Hosts {
		v.Seen[h] = Sighting{Kind: Candidate, Statement: Statement{Address: h, Name: "h" + h, Terms: "a b c", Server: Server{Major: 15}}}
	}
	v.Own = v.Seen["b"].Statement
	delete(v.Seen, "b")
	return v
}

// edit returns a function that changes the statement of another host.
func edit(host string, change func(*Statement)) func(*View) {
	return func(v *View) {
		s := v.Seen[host]
		change(&s.Statement)
		v.Seen[host] = s
	}
}

func sees(host string, s Sighting) func(*View) { return func(v *View) { v.Seen[host] = s } }

func member(primary string, lost bool) Sighting {
	return Sighting{Kind: Member, Cluster: Cluster{Primary: primary, Seats: []Seat{{Name: "old", Address: "b", Lost: lost}}}}
}

func TestNext(t *testing.T) {
	type changes = []func(*View)
	var (
		data     = func(s *Statement) { s.Server.Data = "it has the role app" }
		ownData  = func(v *View) { data(&v.Own) }
		witness  = func(v *View) { v.Witnesses = []string{"a"} }
		noServer = func(s *Statement) { s.Server = Server{} }
		promised = func(v *View) { v.Own.Promise = Promise{"a", "1"} }
		proposal = Step{Action: Record, Promise: Promise{"b", "new"}}
		follows  = func(source string) func(*Statement) {
			return func(s *Statement) { s.Server.Standby, s.Server.Source = true, source }
		}
	)
	for name, tt := range map[string]struct {
		changes changes
		want    Step // Why is a part of the text
	}{
		"no data":               {nil, Step{Why: "a is going to found"}},
		"first is a witness":    {changes{witness}, proposal},
		"data here":             {changes{ownData}, proposal},
		"data twice":            {changes{ownData, edit("c", data)}, Step{Action: Refuse, Why: "hb (b) and hc (c) may both have user data"}},
		"standby":               {changes{ownData, edit("a", follows("b"))}, proposal},
		"standby of an unused":  {changes{edit("a", follows("b"))}, proposal},
		"standby of another":    {changes{ownData, edit("a", follows("c"))}, Step{Action: Refuse, Why: "ha (a): it streams from c"}},
		"stray standby":         {changes{edit("c", follows(""))}, Step{Action: Refuse, Why: "hc (c) has a standby that does not stream"}},
		"cascade":               {changes{edit("a", follows("b")), edit("c", follows("a"))}, Step{Action: Refuse, Why: "hc (c) has a standby"}},
		"wrong secret":          {changes{sees("c", Sighting{Kind: WrongSecret})}, Step{Action: Refuse, Why: "c has another secret"}},
		"unreachable":           {changes{ownData, sees("c", Sighting{Error: "refused"})}, Step{Why: "no response from c: refused"}},
		"other list":            {changes{edit("c", func(s *Statement) { s.Terms = "b c" })}, Step{Action: Refuse, Why: "there: b c\n  here:  a b c"}},
		"same name":             {changes{edit("c", func(s *Statement) { s.Name = "HA" })}, Step{Action: Refuse, Why: "a and c are both named"}},
		"other version":         {changes{edit("c", func(s *Statement) { s.Server.Major = 17 })}, Step{Action: Refuse, Why: "c has PostgreSQL 17"}},
		"failure":               {changes{edit("a", func(s *Statement) { s.Failure = "no" })}, Step{Action: Refuse, Why: "a has given up: no"}},
		"unlisted founder":      {changes{func(v *View) { v.Own.Promise = Promise{"d", "1"} }}, Step{Action: Refuse, Why: "d, which is not in the list"}},
		"silent founder":        {changes{promised, sees("a", Sighting{})}, Step{Why: "a is founding the cluster"}},
		"founder has withdrawn": {changes{promised}, Step{Action: Record}},
		"first has no server":   {changes{witness, edit("a", noServer)}, proposal},
		"last has no server":    {changes{ownData, func(v *View) { v.Witnesses = []string{"c"} }, edit("c", noServer)}, proposal},
		"reinstalled":           {changes{sees("c", member("hc", true))}, Step{Action: Join, Via: "c", Name: "old"}},
		"not yet lost":          {changes{sees("c", member("hc", false))}, Step{Action: Blocked, Why: "running member old"}},
		"former primary":        {changes{sees("c", member("old", true))}, Step{Action: Blocked, Why: "pgproxy promote"}},
		"no primary":            {changes{sees("c", member("", true))}, Step{Action: Blocked, Why: "pgproxy promote"}},
		"no majority":           {changes{sees("c", Sighting{Kind: Stranded})}, Step{Action: Blocked, Why: "pgproxy takeover"}},
		"only a witness":        {changes{witness, sees("a", member("hc", true))}, Step{Action: Blocked, Why: "only the witness a"}},
		"witness finds witness": {changes{func(v *View) { v.Witnesses = []string{"a", "b"} }, sees("a", member("hc", true))}, Step{Action: Join, Via: "a", Name: "old"}},
		"witness and server":    {changes{witness, sees("a", member("hc", true)), sees("c", member("hc", true))}, Step{Action: Join, Via: "c", Name: "old"}},
		"interrupted join":      {changes{func(v *View) { v.Joining = true }}, Step{Why: "pgproxy leave --local"}},
	} {
		v := threeCandidates()
		for _, change := range tt.changes {
			change(&v)
		}
		got := Next(v)
		if strings.Contains(got.Why, tt.want.Why) {
			got.Why = tt.want.Why
		}
		if got != tt.want {
			t.Errorf("%s: Next = %+v, want %+v", name, got, tt.want)
		}
	}
}
