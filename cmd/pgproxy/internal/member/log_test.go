package member

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
)

func TestLogger(t *testing.T) {
	var out bytes.Buffer
	log, _ := NewLogger(configs.LogConfig{Level: configs.LogWarn, Format: configs.LogJSON}, &out)
	log.Info("not this")
	log.Warn("this", "backend", "h1")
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
		log, _ := NewLogger(configs.LogConfig{Level: level, Format: configs.LogText}, &out)
		log.Debug("x")
		log.Info("x")
		log.Warn("x")
		log.Error("x")
		if got := strings.Count(out.String(), " msg=x\n"); got != len(levels)-i {
			t.Errorf("level %s: %d lines, want %d:\n%s", level, got, len(levels)-i, out.String())
		}
	}
}
