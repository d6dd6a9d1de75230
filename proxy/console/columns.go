package console

import (
	_ "embed"
	"strings"
	"sync"
)

//go:embed columns.txt
var columnsText string

// column describes one column of a command's result.
type column struct {
	name string
	oid  uint32 // type OID: int4, numeric or text
}

// tables returns the result columns of each SHOW command, parsed from columns.txt.
var tables = sync.OnceValue(func() map[string][]column {
	all := make(map[string][]column)
	command := ""
	for line := range strings.Lines(columnsText) {
		words := strings.Fields(line)
		switch {
		case len(words) == 0 || words[0] == "#":
			continue
		case line[0] != ' ': // an indented line would continue the previous command
			command, words = words[0], words[1:]
		}
		for _, word := range words {
			name, typ, _ := strings.Cut(word, ":")
			c := column{name, textOID}
			switch typ {
			case "int4":
				c.oid = int4OID
			case "numeric":
				c.oid = numericOID
			}
			all[command] = append(all[command], c)
		}
	}
	return all
})
