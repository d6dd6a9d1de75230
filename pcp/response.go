package pcp

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"time"
)

// responseLine is one line of a stream, or the entire response to a command.
type responseLine struct {
	Item  json.RawMessage `json:"item,omitempty"`
	Done  string          `json:"done,omitempty"`
	Error string          `json:"error,omitempty"`
	Effect
}

// Effect says what a successful command has done.
type Effect struct {
	// Changed is true if the command has changed something.
	Changed *bool `json:"changed,omitempty"`
	// WouldChange is true if the command has changed nothing only because it was a dry run.
	WouldChange bool `json:"would_change,omitempty"`
}

// response writes the response to one request.
type response struct {
	w       http.ResponseWriter
	control *http.ResponseController
	status  int // HTTP status that was sent; 0 before the first write
	done    string
	by      string       // name of the operator, for the pgproxy log
	log     *slog.Logger // logger of the cluster that the request concerns
}

func newResponse(w http.ResponseWriter) *response {
	return &response{w: w, control: http.NewResponseController(w)}
}

// readDeadline sets the deadline for reading the request. It ignores errors, because not every ResponseWriter
// supports deadlines.
func (a *response) readDeadline(t time.Time) { _ = a.control.SetReadDeadline(t) }

// write sends v as one line of JSON and flushes it. Only the first call sends the status.
func (a *response) write(status int, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode response: %w", err)
	}
	_ = a.control.SetWriteDeadline(time.Now().Add(writeTimeout))
	if a.status == 0 {
		a.status = status
		a.w.Header().Set("Content-Type", "application/json")
		a.w.Header().Set("Cache-Control", "no-store")
		a.w.WriteHeader(status)
	}
	if _, err := a.w.Write(append(data, '\n')); err != nil {
		return fmt.Errorf("write response: %w", err)
	}
	if err := a.control.Flush(); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return fmt.Errorf("write response: %w", err)
	}
	return nil
}

// value sends v as the result of a query.
func (a *response) value(v any) error { return a.write(http.StatusOK, v) }

// item sends v as the next item of a stream.
func (a *response) item(v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode response: %w", err)
	}
	return a.write(http.StatusOK, responseLine{Item: data})
}

// keepAlive sends the line {} to show the client that a stream is still open.
func (a *response) keepAlive() error { return a.write(http.StatusOK, responseLine{}) }

// end sends the message that reports the success of a command that has changed something. It is the last line of a stream.
func (a *response) end(format string, args ...any) error {
	return a.endWith(Effect{Changed: new(true)}, format, args...)
}

// endUnchanged is like end, for a command that has changed nothing.
func (a *response) endUnchanged(format string, args ...any) error {
	return a.endWith(Effect{Changed: new(false)}, format, args...)
}

// endDryRun is like end, for a dry run. The message says what the command would have done.
func (a *response) endDryRun(format string, args ...any) error {
	return a.endWith(Effect{Changed: new(false), WouldChange: true}, format+"; nothing was changed", args...)
}

// endReached ends a command that finds the cluster in the requested state. That is an error unless ifNeeded is set.
func (a *response) endReached(ifNeeded bool, format string, args ...any) error {
	if !ifNeeded {
		return conflict(format, args...)
	}
	return a.endUnchanged(format+"; nothing was changed", args...)
}

func (a *response) endWith(e Effect, format string, args ...any) error {
	a.done = fmt.Sprintf(format, args...)
	return a.write(http.StatusOK, responseLine{Done: a.done, Effect: e})
}

// fail sends err as the response, or as the last line of a stream.
func (a *response) fail(err error) {
	// Ignore a write error. It usually means that the client has disconnected, and the caller logs err itself
	// where needed.
	_ = a.write(statusOf(err), responseLine{Error: oneLine(err.Error())})
}
