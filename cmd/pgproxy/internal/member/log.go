package member

import (
	"context"
	"io"
	"log/slog"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/logqueue"
	"github.com/pgproxy/pgproxy/configs"
)

// NewLogger returns the logger and the variable that controls its level. cfg must have been validated.
func NewLogger(cfg configs.LogConfig, queue *logqueue.Queue) (*slog.Logger, *slog.LevelVar) {
	level := new(slog.LevelVar)
	level.Set(slogLevel(cfg.Level))
	options := &slog.HandlerOptions{Level: level}
	return slog.New(queue.Handler(func(w io.Writer) slog.Handler {
		if cfg.Format == configs.LogJSON {
			return slog.NewJSONHandler(w, options)
		}
		return slog.NewTextHandler(w, options)
	})), level
}

func slogLevel(level configs.LogLevel) slog.Level {
	switch level {
	case configs.LogDebug:
		return slog.LevelDebug
	case configs.LogInfo:
		return slog.LevelInfo
	case configs.LogWarn:
		return slog.LevelWarn
	case configs.LogError:
		return slog.LevelError
	}
	panic("BUG: log level " + string(level) + " has passed validation")
}

// mainHandler handles the log of the cluster main. It adds the field cluster only while named is true, because a
// reload can add and remove the other clusters.
type mainHandler struct {
	slog.Handler
	named *atomic.Bool
}

func (h mainHandler) Handle(ctx context.Context, line slog.Record) error {
	if h.named.Load() {
		line = line.Clone()
		line.AddAttrs(slog.String("cluster", configs.MainCluster))
	}
	return h.Handler.Handle(ctx, line)
}

func (h mainHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return mainHandler{h.Handler.WithAttrs(attrs), h.named}
}

func (h mainHandler) WithGroup(name string) slog.Handler {
	return mainHandler{h.Handler.WithGroup(name), h.named}
}
