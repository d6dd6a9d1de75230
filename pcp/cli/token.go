package cli

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

func (c *console) tokenCommand() *cobra.Command {
	var ttl time.Duration
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Print the command with which a new host joins the cluster",
		Long: `Create a join token, and print the command to run on the new host. The token admits one host,
and works with the address of any member.

Treat the token like a password: the host that uses it receives the members' secret and the
passwords of pgproxy's roles. If that host is interrupted, it can repeat the command until two
days after the token has expired.`,
		Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if ttl < time.Second || ttl > invite.MaxTTL {
				return usage("--ttl must be between 1s and %.0fh", invite.MaxTTL.Hours())
			}
			client, err := c.client()
			if err != nil {
				return err
			}
			defer client.Close()
			t, err := client.JoinToken(cmd.Context(), ttl)
			if err != nil {
				return err
			}
			if c.json() {
				return c.printJSON(t, "")
			}
			c.note("run this command as root on one new host before " + t.Expires.Format(time.DateTime) + " UTC")
			return c.print(cleantext.Name(t.Command) + "\n")
		},
	}
	cmd.Flags().DurationVar(&ttl, "ttl", invite.DefaultTTL, "how long the token is valid, at most 168h")
	return cmd
}
