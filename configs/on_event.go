package configs

import (
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/hook"
)

// onEvent validates the entries of on_event. No message quotes a command or a URL, because they may contain secrets.
func (v validator) onEvent() {
	seen := make(map[string]string)
	for i := range v.OnEvent {
		h, path := &v.OnEvent[i], fmt.Sprintf("on_event[%d]", i)
		for _, kind := range h.Events {
			oneOf(v, path+".events", kind, hook.Kinds()...)
		}
		switch command, webhook := len(h.Command) > 0, h.URL != "" || h.URLFile != ""; {
		case command == webhook, h.URL != "" && h.URLFile != "":
			v.fault(path, "needs exactly one of command, url and url_file")
		case command && h.Command[0] == "":
			v.fault(path+".command", "must begin with the name of a program")
		case command && h.HeaderFile != "":
			v.fault(path+".header_file", "needs url or url_file")
		case seen[h.Key()] != "":
			v.fault(path, "has the same receiver as %s; list all its events there", seen[h.Key()])
		case h.URL != "":
			if _, err := h.Address(); err != nil {
				v.fault(path+".url", "want a URL that begins with http:// or https:// and names a host")
			}
		}
		seen[h.Key()] = path
		v.duration(path+".timeout", h.Timeout, 100*time.Millisecond, 10*time.Minute)
		v.between(path+".retries", h.Retries, 0, 10_000)
	}
}
