package member

import (
	"context"
	"fmt"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/logqueue"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/redact"
	"github.com/pgproxy/pgproxy/internal/version"
	"github.com/pgproxy/pgproxy/pcp"
)

// serverLogTime limits the search of the server log, so that the member responds before the request times out.
const serverLogTime = time.Second

// HostVersions returns the versions of this binary and of the kernel. linked is Options.Version.
func HostVersions(linked string) string {
	kernel, _ := os.ReadFile("/proc/sys/kernel/osrelease") // the line then lacks the release
	return fmt.Sprintf("%s\nLinux %s, %d CPUs\n", version.Text(linked), strings.TrimSpace(string(kernel)), runtime.NumCPU())
}

// bugReport implements pcp.Deps.BugReport.
func (m *member) bugReport(ctx context.Context) (pcp.MemberReport, error) {
	versions := HostVersions(m.version)
	for _, s := range append([]*stack{m.main}, m.clusters.stacks()...) {
		servers := s.monitor.ServerVersions()
		for _, name := range slices.Sorted(maps.Keys(servers)) {
			versions += fmt.Sprintf("PostgreSQL %d.%d on %s of the cluster %s\n", servers[name]/10000, servers[name]%10000, name, s.name)
		}
	}
	report := pcp.MemberReport{Versions: versions, Configuration: m.running().Redacted(), Log: redact.Log(m.logQueue.Recent(), logqueue.RecentLines)}
	if m.agent != nil {
		ctx, cancel := context.WithTimeout(ctx, serverLogTime)
		defer cancel()
		report.ServerLog = redact.ServerLog(ctx, m.agent.LogFiles(), logqueue.RecentLines)
	}
	return report, nil
}
