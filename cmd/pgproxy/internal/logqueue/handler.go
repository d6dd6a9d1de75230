package logqueue

import (
	"context"
	"io"
	"log/slog"
)

// Handler returns a handler that queues its lines. format must return a handler that writes each line with one call.
//
// A line counts as being about a client if it has the level debug, or if its own fields include "client" or "peer".
// Clients can cause any number of such lines.
func (q *Queue) Handler(format func(io.Writer) slog.Handler) slog.Handler {
	h := handler{Handler: format(q), clients: format(clientWriter{q}), queue: q}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.notices = h
	return h
}

// clientWriter queues lines about clients.
type clientWriter struct{ queue *Queue }

func (w clientWriter) Write(text []byte) (int, error) {
	w.queue.add(&w.queue.mu.clients, text)
	return len(text), nil
}

type handler struct {
	slog.Handler
	clients slog.Handler
	queue   *Queue
}

func (h handler) Handle(ctx context.Context, line slog.Record) error {
	switch {
	case line.Level < slog.LevelInfo:
		defer h.queue.urgent.Set() // for debugging, a prompt line matters more than its cost
		return h.clients.Handle(ctx, line)
	case namesClient(line):
		return h.clients.Handle(ctx, line)
	}
	return h.Handler.Handle(ctx, line)
}

func namesClient(line slog.Record) bool {
	for field := range line.Attrs {
		if field.Key == "client" || field.Key == "peer" {
			return true
		}
	}
	return false
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(attrs), h.clients.WithAttrs(attrs), h.queue}
}

func (h handler) WithGroup(name string) slog.Handler {
	return handler{h.Handler.WithGroup(name), h.clients.WithGroup(name), h.queue}
}
