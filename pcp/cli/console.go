package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

// console holds the state that all commands share: the member to connect to and the output settings.
type console struct {
	program string
	out     io.Writer
	notes   io.Writer // standard error, for messages that are not part of the result
	prompt  confirmer
	target  pcp.Target
	cluster string // cluster that the requests name; empty if they name none
	format  string

	ifNeeded, dryRun bool
	effect           pcp.Effect // of the last request that has succeeded
}

// These are the values of --output.
const (
	formatTable = "table"
	formatJSON  = "json"
)

func (c *console) flags(root *cobra.Command) {
	f := root.PersistentFlags()
	f.StringVar(&c.target.Socket, "socket", pcp.DefaultSocket, "Unix socket of the local member (pcp.unix_socket)")
	f.StringVar(&c.target.Host, "host", "", "connect to the member on this host over TLS (localhost if only --port is given)")
	f.IntVar(&c.target.Port, "port", pcp.DefaultPort, "TCP port of the member (pcp.listen)")
	f.StringVar(&c.target.SecretFile, "secret-file", pcp.DefaultSecretFile, "file with the members' secret (watchdog.secret_file), for use with --host")
	f.StringVar(&c.target.TokenFile, "token-file", "", "file with the operator token (pcp.token_file), for use with --host instead of the secret")
	f.StringVar(&c.cluster, "cluster", "", "name of the cluster, if the configuration has a clusters section")
	f.StringVarP(&c.format, "output", "o", formatTable, "output format: table or json")
	f.BoolVar(&c.target.Public, "public", false, "omit the text of errors, for pgproxy report")
	f.Lookup("public").Hidden = true
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		c.program, c.notes = cmd.Root().Name(), cmd.ErrOrStderr()
		c.prompt = newConfirmer(cmd.InOrStdin(), c.notes, c.prompt.yes || c.dryRun)
		return c.checkFlags(cmd.Flags().Changed)
	}
}

// checkFlags rejects conflicting flags and completes c.target from the environment and the defaults.
func (c *console) checkFlags(given func(flag string) bool) error {
	remote := given("host") || given("port")
	if socket, host := os.Getenv("PGPROXY_SOCKET"), os.Getenv("PGPROXY_HOST"); !given("socket") && !given("host") {
		switch {
		case socket != "" && host != "" && !remote:
			return usage("PGPROXY_SOCKET and PGPROXY_HOST are both set; unset one, or use --socket or --host")
		case host != "":
			c.target.Host, remote = host, true
		case socket != "":
			c.target.Socket = socket
		}
	}
	switch {
	case c.format != formatTable && c.format != formatJSON:
		return usage("invalid output format %q: use table or json", c.format)
	case remote && given("socket"):
		return usage("--socket cannot be combined with --host or --port")
	case given("secret-file") && given("token-file"):
		return usage("--secret-file cannot be combined with --token-file")
	case !remote && (given("secret-file") || given("token-file")):
		return usage("--secret-file and --token-file require --host or --port")
	case given("host") && c.target.Host == "" || given("socket") && c.target.Socket == "":
		return usage("--host and --socket must not be empty")
	case given("cluster") && (c.cluster == "" || strings.Contains(c.cluster, "/")):
		return usage("invalid cluster name %q", c.cluster)
	case c.target.Port < 1 || c.target.Port > 65535:
		return usage("invalid port %d: must be 1 to 65535", c.target.Port)
	}
	if remote {
		c.target.Socket = ""
		if c.target.Host == "" {
			c.target.Host = "localhost"
		}
	}
	return nil
}

// client returns a client for the member and the cluster that the flags select.
func (c *console) client() (*pcp.Client, error) {
	client, err := pcp.NewClient(c.target)
	if err != nil {
		return nil, err
	}
	if c.ifNeeded {
		client = client.IfNeeded()
	}
	return client.Cluster(c.cluster).OnEffect(func(e pcp.Effect) { c.effect = e }), nil
}

// repeatable adds the --if-needed flag to cmd and returns cmd. reached describes the requested state.
func (c *console) repeatable(reached string, cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVar(&c.ifNeeded, "if-needed", false, "succeed and change nothing if "+reached)
	return cmd
}

// withDryRun adds the --dry-run flag to cmd and returns cmd.
func (c *console) withDryRun(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVar(&c.dryRun, "dry-run", false, "show the plan and change nothing")
	return cmd
}

// endDryRun records that only --dry-run has prevented a change, and returns the command's result.
func (c *console) endDryRun() string {
	c.effect = pcp.Effect{Changed: new(false), WouldChange: true}
	return "nothing was changed"
}

func (c *console) json() bool { return c.format == formatJSON }

// print writes text to standard output.
func (c *console) print(text string) error {
	if _, err := io.WriteString(c.out, text); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	return nil
}

// note writes a warning about the result to standard error.
func (c *console) note(text string) {
	fmt.Fprintf(c.notes, "%s: %s\n", c.program, cleantext.Name(text))
}

// view returns the table layout for standard output. Tables are shortened only on a terminal, and never below
// 80 columns.
func (c *console) view() view {
	v := view{now: time.Now()}
	if width := terminalWidth(c.outputFile()); width > 0 {
		v.width = max(width, 80)
	}
	return v
}

// printJSON writes v as JSON. With an empty indent it writes a single line.
func (c *console) printJSON(v any, indent string) error {
	e := json.NewEncoder(c.out)
	e.SetEscapeHTML(false)
	e.SetIndent("", indent)
	if err := e.Encode(v); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	return nil
}

// printResult writes the result message of a command in the selected format.
func (c *console) printResult(sentence string) error {
	if c.json() {
		return c.printJSON(struct {
			Done string `json:"done"`
			pcp.Effect
		}{sentence, c.effect}, "")
	}
	return c.print(cleantext.Name(sentence) + "\n")
}

// outputFile returns standard output if it is an *os.File, or nil.
func (c *console) outputFile() *os.File {
	f, _ := c.out.(*os.File)
	return f
}
