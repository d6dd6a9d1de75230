package pcp

import (
	"html/template"
	"net/http"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// IsLasting reports whether a Node.Why describes a server that is up but needs an operator, because it does
// not stream or it refuses the monitor role's login.
//
// Deprecated: Use Node.Problem or Node.OnlySlow.
func IsLasting(why string) bool {
	kind := cluster.ParseEvent(why).Problem
	return kind == cluster.ProblemNotStreaming || kind == cluster.ProblemLoginRefused
}

// ReasonOf returns the reason in the text of an event.
//
// Deprecated: Use Event.Reason.
func ReasonOf(text string) string { return Event{Text: text}.completed().Reason }

// IsOfFile reports whether the event is about a member's configuration file.
//
// Deprecated: Compare Event.Kind with "file_faulty" and "file_mended".
func (e Event) IsOfFile() bool { return strings.HasPrefix(e.completed().Kind, "file_") }

// StatusPage returns a handler that shows the name, status and role of each server. It needs the fields Member, Cluster,
// Observations, Watchdog and LeaseEnd of deps.
//
// Deprecated: Use package pcp/page, which serves the complete status page.
func StatusPage(deps Deps) http.Handler {
	page := template.Must(template.New("").Parse(`<!DOCTYPE html><title>pgproxy</title><table><tr><th>server<th>status<th>role
{{range .}}<tr><td>{{.Name}}<td>{{.Status}}<td>{{.Role}}
{{end}}</table>`))
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.Header().Set("Cache-Control", "no-store")
		_ = page.Execute(w, deps.nodes(deps.cutOff())) // a write error only means that the browser has disconnected
	})
}
