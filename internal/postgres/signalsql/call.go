// Package signalsql recognizes a lone call of pg_cancel_backend or pg_terminate_backend, and rewrites it for a target
// that the server does not know under the given process ID. It does no I/O.
package signalsql

import (
	"cmp"
	"math"
	"regexp"
	"strconv"
	"strings"
	"sync"
)

// The names of the two functions.
const (
	Cancel    = "pg_cancel_backend"
	Terminate = "pg_terminate_backend"
)

// maxCall limits the length of a recognized statement in bytes, because an event loop parses it.
const maxCall = 1024

// The grammar of a call, in which a space stands for optional white space. An argument is a number or a parameter with
// any parentheses and integer casts. Its two groups hold the whole argument and its value.
const (
	schema   = `(?:(?:pg_catalog|"pg_catalog") \. )?`
	integer  = schema + `(?:int|integer|int4|bigint|int8)\b`
	argument = `((?:(?:cast )?\( )*(\$?\d+|'\d+')(?: (?:\)|:: ` + integer + `|as\s ` + integer + `))*)`
	grammar  = `(?i)^ select\b (?:\* from\b )?` + schema + `"?(` + Cancel + `|` + Terminate + `)"? ` +
		`\( (?:pid => )?` + argument + `(?: , (?:timeout => )?` + argument + `)? \)` +
		`(?: :: (text|int|integer|int4|bool|boolean)\b)?(?: (?:as\b )?([\pL_][\pL\w]*|"[^"]+"))?[\s;]*$`
)

var callPattern = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(strings.ReplaceAll(grammar, " ", `\s*`)) })

// Call is a statement that consists of one call of Cancel or Terminate.
type Call struct {
	Function string
	ID       uint32

	timeout            int64
	idSQL, timeoutSQL  string // the arguments as the client wrote them; timeoutSQL may be empty
	resultType, column string
}

// Parse returns the call in sql, which must have no comments. parameter returns the value of $n as text. Parse returns
// false for any other statement, and for a value that is NULL, negative or out of range.
func Parse(sql string, parameter func(n int) string) (Call, bool) {
	if len(sql) > maxCall {
		return Call{}, false
	}
	m := callPattern().FindStringSubmatch(sql)
	if m == nil {
		return Call{}, false
	}
	function, id := strings.ToLower(m[1]), valueOf(m[3], parameter)
	c := Call{
		Function: function, ID: uint32(id), timeout: valueOf(cmp.Or(m[5], "0"), parameter),
		idSQL: m[2], timeoutSQL: m[4], resultType: "bool", column: cmp.Or(m[7], function),
	}
	switch strings.ToLower(m[6]) {
	case "text":
		c.resultType = "text"
	case "int", "integer", "int4":
		c.resultType = "int4"
	}
	return c, id >= 0 && id <= math.MaxInt32 && c.timeout >= 0
}

// valueOf returns the value of a constant or parameter, or -1 if it is not an integer.
func valueOf(text string, parameter func(n int) string) int64 {
	if digits, ok := strings.CutPrefix(text, "$"); ok {
		n, _ := strconv.Atoi(digits) // an overflow yields a number that no parameter has
		text = parameter(n)
	}
	value, err := strconv.ParseInt(strings.Trim(text, "' "), 10, 64)
	if err != nil {
		return -1
	}
	return value
}
