package member

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/logqueue"
	"github.com/pgproxy/pgproxy/configs"
)

func TestLogger(t *testing.T) {
	var out bytes.Buffer
	queue := logqueue.Start(&out)
	log, _ := NewLogger(configs.LogConfig{Level: configs.LogWarn, Format: configs.LogJSON}, queue)
	log.Info("not this")
	log.Warn("this", "backend", "h1")
	queue.Close()
	var line map[string]any
	if err := json.Unmarshal(out.Bytes(), &line); err != nil {
		t.Fatalf("%q: %v", out.String(), err)
	}
	if line["level"] != "WARN" || line["msg"] != "this" || line["backend"] != "h1" {
		t.Errorf("got %v", line)
	}

	levels := []configs.LogLevel{configs.LogDebug, configs.LogInfo, configs.LogWarn, configs.LogError}
	for i, level := range levels {
		out.Reset()
		queue := logqueue.Start(&out)
		log, _ := NewLogger(configs.LogConfig{Level: level, Format: configs.LogText}, queue)
		log.Debug("x")
		log.Info("x")
		log.Warn("x")
		log.Error("x")
		queue.Close()
		if got := strings.Count(out.String(), " msg=x\n"); got != len(levels)-i {
			t.Errorf("level %s: %d lines, want %d:\n%s", level, got, len(levels)-i, out.String())
		}
	}
}
