package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

// view holds the parameters for formatting a result.
type view struct {
	now   time.Time
	width int // maximum table width in characters; 0 means unlimited, for a pipe or file
}

// columnGap is the number of spaces between two columns.
const columnGap = 2

// column describes one column of a table.
type column struct {
	name       string
	alignRight bool
	minWidth   int  // width below which values are not shortened; 0 means never shorten
	cutAtEnd   bool // shorten values at the end instead of in the middle
	dropOrder  int  // order in which columns are omitted if space is short, 1 first; 0 means never
}

// table formats rows to fit v.width. It shortens the widest columns first, by default in the middle, where
// names and addresses carry the least information.
func (v view) table(columns []column, rows [][]string) string {
	columns, rows, widths := v.fitColumns(columns, rows)
	for v.width > 0 && total(widths) > v.width {
		widest := -1
		for i, c := range columns {
			if c.minWidth > 0 && widths[i] > c.minWidth && (widest < 0 || widths[i] > widths[widest]) {
				widest = i
			}
		}
		if widest < 0 {
			break
		}
		widths[widest]--
	}
	var b strings.Builder
	header := make([]string, len(columns))
	for i, c := range columns {
		header[i] = c.name
	}
	for _, row := range slices.Insert(slices.Clone(rows), 0, header) {
		line := ""
		for i, value := range row {
			if value = cutMiddle(value, widths[i]); columns[i].cutAtEnd {
				value = cutEnd(row[i], widths[i])
			}
			pad := strings.Repeat(" ", widths[i]-utf8.RuneCountInString(value))
			if columns[i].alignRight {
				value = pad + value
			} else {
				value += pad
			}
			line += value + strings.Repeat(" ", columnGap)
		}
		b.WriteString(strings.TrimRight(line, " ") + "\n")
	}
	return b.String()
}

// fitColumns omits the optional columns that do not fit, and returns the remaining columns, rows and widths.
func (v view) fitColumns(columns []column, rows [][]string) ([]column, [][]string, []int) {
	columns, rows = slices.Clone(columns), slices.Clone(rows)
	widths, least := make([]int, len(columns)), make([]int, len(columns))
	for i, c := range columns {
		widths[i] = len(c.name)
		for _, row := range rows {
			row[i] = cleantext.Name(row[i])
			widths[i] = max(widths[i], utf8.RuneCountInString(row[i]))
		}
		if least[i] = widths[i]; c.cutAtEnd {
			least[i] = min(widths[i], c.minWidth)
		}
	}
	for v.width > 0 && total(least) > v.width {
		first := -1
		for i, c := range columns {
			if c.dropOrder > 0 && (first < 0 || c.dropOrder < columns[first].dropOrder) {
				first = i
			}
		}
		if first < 0 {
			break
		}
		columns, widths, least = slices.Delete(columns, first, first+1), slices.Delete(widths, first, first+1), slices.Delete(least, first, first+1)
		for i, row := range rows {
			rows[i] = slices.Delete(slices.Clone(row), first, first+1)
		}
	}
	return columns, rows, widths
}

func total(widths []int) int {
	sum := columnGap * (len(widths) - 1)
	for _, w := range widths {
		sum += w
	}
	return sum
}

// cutMiddle shortens s to width characters by replacing its middle with an ellipsis.
func cutMiddle(s string, width int) string {
	r := []rune(s)
	if len(r) <= width {
		return s
	}
	head := (width - 1) / 2
	return string(r[:head]) + "…" + string(r[len(r)-(width-1-head):])
}

// cutEnd shortens s to width characters by replacing its end with an ellipsis.
func cutEnd(s string, width int) string {
	if r := []rune(s); len(r) > width {
		return string(r[:width-1]) + "…"
	}
	return s
}

func nodesTable(nodes []pcp.Node, v view) string {
	columns := []column{
		{name: "NAME", minWidth: 6},
		{name: "ADDRESS", minWidth: 10},
		{name: "STATUS"},
		{name: "ROLE"},
		{name: "WT", alignRight: true, dropOrder: 3},
		{name: "TL", alignRight: true, dropOrder: 1},
		{name: "LAG", alignRight: true},
		{name: "AGE", alignRight: true},
		{name: "STATE", minWidth: 6},
		{name: "SYNC", minWidth: 4, dropOrder: 2},
		{name: "SINCE"},
	}
	rows := make([][]string, len(nodes))
	for i, n := range nodes {
		role := n.Role
		if n.Was != "" {
			role = "was " + n.Was
		}
		rows[i] = []string{
			n.Name, n.Address, n.Status, role, strconv.Itoa(n.Weight), optional(n.Timeline, decimal),
			optional(n.LagBytes, size), optional(n.LagSeconds, seconds),
			orDash(cmp.Or(n.Task, n.ReplicationState)), orDash(syncState(n, v)), shortTime(n.Since, v.now),
		}
	}
	if slices.ContainsFunc(nodes, func(n pcp.Node) bool { return n.FailoverPriority != nil }) {
		columns = append(columns, column{name: "PRIO", alignRight: true})
		for i, n := range nodes {
			rows[i] = append(rows[i], strconv.Itoa(*cmp.Or(n.FailoverPriority, new(1))))
		}
	}
	return v.table(withSites(columns, rows, func(i int) string { return nodes[i].Site }))
}

// withSites adds the last column SITE if a row has a site.
func withSites(columns []column, rows [][]string, site func(row int) string) ([]column, [][]string) {
	extended, needed := make([][]string, len(rows)), false
	for i, row := range rows {
		extended[i], needed = append(slices.Clone(row), orDash(site(i))), needed || site(i) != ""
	}
	if !needed {
		return columns, rows
	}
	return append(columns, column{name: "SITE", minWidth: 6}), extended
}

// syncState returns the SYNC column: the standby's sync_state, followed by its start time if known.
func syncState(n pcp.Node, v view) string {
	if n.SyncSince == nil {
		return n.SyncState
	}
	return n.SyncState + " " + shortTime(*n.SyncSince, v.now)
}

func watchdogTable(w pcp.Watchdog, v view) string {
	leader := "no leader"
	if w.Leader != "" {
		leader = "leader " + cleantext.Name(w.Leader)
	}
	failover := "OFF"
	if w.Failover {
		failover = w.FailoverText()
	}
	text := fmt.Sprintf("%s, term %d, %s, failover %s\n\n", leader, w.Term,
		map[bool]string{false: "NO QUORUM", true: "quorum"}[w.Quorum], failover)
	if p := w.Paused; p != nil {
		text = strings.TrimSuffix(text, "\n") + fmt.Sprintf("PAUSED since %s, %s; run pgproxy resume to continue\n\n", shortTime(p.Since, v.now), cleantext.Name(p.Reason))
	}
	columns := []column{
		{name: "NAME", minWidth: 8},
		{name: "ADDRESS", minWidth: 12},
		{name: "STATE"},
		{name: "KIND"},
		{name: "ADDRESSES HELD", minWidth: 14},
		{name: "CONFIGURATION", minWidth: 13},
		{name: "VERSION", minWidth: 7, dropOrder: 1},
	}
	rows := make([][]string, len(w.Members))
	for i, m := range w.Members {
		kind, configuration := "member", "same"
		if m.Witness {
			kind = "witness"
		}
		if slices.ContainsFunc(w.Problems, func(p pcp.Problem) bool { return p.Member == m.Name && p.Kind == "members_differ" }) {
			configuration = "see pgproxy config diff"
		}
		if m.Differs != "" {
			configuration = m.Differs
		}
		served := m.VIP
		if m.State == "lost" {
			served = nil
		}
		rows[i] = []string{m.Name, orDash(m.Address), m.State, kind, orDash(strings.Join(served, " ")), configuration, orDash(m.Version)}
	}
	return text + v.table(withSites(columns, rows, func(i int) string { return w.Members[i].Site })) + linksTable(w.Members, v)
}

// linksTable lists the links between the members. It returns "" if every member has one address and all links
// are up, because the table of members then says everything.
func linksTable(members []pcp.Member, v view) string {
	var rows [][]string
	needed := false
	for _, m := range members {
		for i, l := range m.Links {
			state := l.State
			if !l.Since.IsZero() {
				state = fmt.Sprintf("%s since %s: %s", state, shortTime(l.Since, v.now), l.Reason)
			}
			needed = needed || l.State != "up" || i > 0 && m.Links[i-1].To == l.To
			rows = append(rows, []string{m.Name, l.To, l.Address, state})
		}
	}
	if !needed {
		return ""
	}
	return "\n" + v.table([]column{{name: "FROM", minWidth: 8}, {name: "TO", minWidth: 8}, {name: "ADDRESS", minWidth: 12}, {name: "LINK", minWidth: 12}}, rows)
}

func healthTable(all []pcp.Health, v view) string {
	columns := []column{
		{name: "NAME", minWidth: 8},
		{name: "STATUS"},
		{name: "LSN", alignRight: true},
		{name: "TOOK", alignRight: true},
		{name: "CHECKS", alignRight: true},
		{name: "FAILED", alignRight: true},
		{name: "LAST FAILED"},
		{name: "AGENT"},
	}
	var footer strings.Builder
	rows := make([][]string, len(all))
	for i, h := range all {
		agent, failed := "-", "-"
		if h.Agent != nil {
			agent = h.Agent.Server
		}
		if h.Checks.LastFail != nil {
			failed = shortTime(*h.Checks.LastFail, v.now)
		}
		rows[i] = []string{
			h.Name, h.Status, optional(h.LSN, func(s string) string { return s }), optional(h.Took, milliseconds),
			strconv.FormatUint(h.Checks.Total, 10), strconv.FormatUint(h.Checks.Fail, 10), failed, agent,
		}
		for _, remark := range remarks(h) {
			footer.WriteString(cleantext.Name(h.Name+": "+remark) + "\n")
		}
	}
	text := v.table(columns, rows)
	if footer.Len() > 0 {
		text += "\n" + footer.String()
	}
	return text
}

// remarks returns the lines about one backend that appear unshortened below the health table, starting with
// the probe error.
func remarks(h pcp.Health) []string {
	all := []string{pcp.Brief(h.Error), h.Warning}
	if a := h.Agent; a != nil {
		if a.Task != "" {
			all = append(all, strings.TrimSpace(taskAndProgress(a)+" "+a.Detail))
		}
		if a.DiskSlow {
			all = append(all, "a test write to the disk timed out")
		}
		all = append(all, pcp.Brief(a.Trouble))
	}
	return slices.DeleteFunc(all, func(s string) bool { return s == "" })
}

func poolsTable(pools []pcp.Pool, v view) string {
	columns := []column{
		{name: "BACKEND", minWidth: 8},
		{name: "DATABASE", minWidth: 10},
		{name: "USER", minWidth: 10},
		{name: "IDLE", alignRight: true},
		{name: "USED", alignRight: true},
		{name: "WAITING", alignRight: true},
		{name: "SIZE", alignRight: true},
		{name: "MEMBER", minWidth: 6},
	}
	rows := make([][]string, len(pools))
	for i, p := range pools {
		size := "-"
		if p.Size > 0 {
			size = strconv.Itoa(p.Size)
		}
		rows[i] = []string{p.Backend, p.Database, p.User, strconv.Itoa(p.Idle), strconv.Itoa(p.Used), strconv.Itoa(p.Waiting), size, orDash(p.Member)}
	}
	return v.table(columns, rows)
}

// optional formats *v with show, or returns "-" if v is nil.
func optional[T any](v *T, show func(T) string) string {
	if v == nil {
		return "-"
	}
	return show(*v)
}

func orDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

func decimal(n uint32) string { return strconv.FormatUint(uint64(n), 10) }

// size formats a number of bytes in at most seven characters.
func size(n uint64) string {
	if n < 1000 {
		return strconv.FormatUint(n, 10) + " B"
	}
	v := float64(n)
	for _, unit := range []string{"kB", "MB", "GB", "TB", "PB", "EB"} {
		v /= 1000
		switch {
		case v < 9.95:
			return fmt.Sprintf("%.1f %s", v, unit)
		case v < 999.5 || unit == "EB":
			return fmt.Sprintf("%.0f %s", v, unit)
		}
	}
	return "-"
}

// seconds formats a duration, given in seconds, in at most six characters.
func seconds(s float64) string {
	switch {
	case s < 99.95:
		return fmt.Sprintf("%.1fs", s)
	case s < 3600:
		return fmt.Sprintf("%.0fm", s/60)
	case s < 48*3600:
		return fmt.Sprintf("%.0fh", s/3600)
	}
	return fmt.Sprintf("%.0fd", s/86400)
}

func milliseconds(s float64) string { return fmt.Sprintf("%.1f ms", s*1000) }

func percent(f float64) string { return fmt.Sprintf("%.0f%%", 100*f) }

// timestamp formats t to the second, with the time zone in PostgreSQL's style.
func timestamp(t time.Time) string { return t.Local().Format("2006-01-02 15:04:05") + zone(t) }

// zone returns the local UTC offset at t, such as "+00" or "+05:30".
func zone(t time.Time) string { return strings.TrimSuffix(t.Local().Format("-07:00"), ":00") }

// shortTime formats t as a time of day if it is on the same day as now, and otherwise as a date.
func shortTime(t, now time.Time) string {
	if t.IsZero() {
		return "-"
	}
	t, now = t.Local(), now.Local()
	if t.Format(time.DateOnly) == now.Format(time.DateOnly) {
		return t.Format(time.TimeOnly) + zone(t)
	}
	return t.Format(time.DateOnly)
}
