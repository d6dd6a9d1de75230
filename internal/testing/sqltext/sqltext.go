// Package sqltext rewrites SQL without changing its tokens, for tests that require the same result for both texts.
// It does not use the lexer of package lb, which is under test.
package sqltext

import (
	"math/rand/v2"
	"regexp"
	"strings"
)

// token matches the next piece of SQL that must not be split. Its group matches a keyword or unquoted name.
var token = regexp.MustCompile(`^(?:(?i:u&|[bxne])?(?:'[^'\\]*'(?:\s*'[^'\\]*')*)|(?i:u&)?(?:"[^"]*")+|` +
	`([A-Za-z_][\w$[:^ascii:]]*)|[$.]?\d(?:[eE][+-]|[\w.])*|[-+*/<>=~!@#%^&|?:]+|[(),;.\[\]]|\s+)`)

// fillers holds white space, and comments with text that would matter outside a comment.
var fillers = []string{
	" ", "\n", "\t \r\n", " /**/", ` /* App\Db::open */`, " /* pg_temp u& */", ` /* it\'s "é] */`, " /* ; COMMIT; */",
	" -- search_path schema role authorization\n", " /* isolation /* level */ serializable */", " -- 'now\r",
	" /* pg_listening_channels() pg_prepared_statements */", " /* client_min_messages = error */",
	" /* INSERT INTO prepare set_config( datestyle zone */",
}

// Vary adds comments and white space to sql and changes the case of its words. It leaves the text from the first
// comment, dollar quote or string with a backslash unchanged.
func Vary(sql string, seed uint64) string {
	random := rand.New(rand.NewPCG(seed, uint64(len(sql))))
	var out strings.Builder
	fill := func() { out.WriteString(fillers[random.IntN(len(fillers))]) }
	for fill(); sql != ""; fill() {
		m := token.FindStringSubmatch(sql)
		if m == nil || strings.Contains(m[0], "--") || strings.Contains(m[0], "/*") || strings.HasPrefix(strings.TrimPrefix(sql[len(m[0]):], "&"), "'") && m[0] != " " && m[0] != "(" {
			break
		}
		for _, c := range []byte(m[0]) {
			if m[1] != "" && (c|0x20)-'a' < 26 && random.IntN(2) == 0 {
				c ^= 0x20
			}
			out.WriteByte(c)
		}
		sql = sql[len(m[0]):]
	}
	return out.String() + sql
}
