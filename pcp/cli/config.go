package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

func (c *console) configCommand() *cobra.Command {
	config := &cobra.Command{
		Use:   "config",
		Short: "Compare the hosts, or change the configuration of all of them",
		Long: `Compare the configuration of the hosts, or change the shared configuration. That is a set of
pgproxy's keys, PostgreSQL's settings and client rules which the cluster stores, and which
overrides the files of every host. It is empty until you change it.

The subcommands set, unset, edit and apply work only on the Unix socket of a member.`,
		Args: cobra.ArbitraryArgs,
		RunE: func(*cobra.Command, []string) error {
			return usage("usage: config diff | show | set KEY=VALUE... | unset KEY... | edit | apply FILE")
		},
	}
	config.AddCommand(c.configDiffCommand(), c.configShowCommand(), c.withDryRun(c.configSetCommand()),
		c.withDryRun(c.repeatable("a key is not shared", c.configUnsetCommand())), c.configEditCommand(), c.withDryRun(c.configApplyCommand()))
	return config
}

func (c *console) configDiffCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "diff",
		Short: "Show what differs between the hosts",
		Long: `Compare pgproxy's keys and client rules, PostgreSQL's settings and HBA rules, and the files of
installed extensions on all hosts. Clients would notice such a difference after a failover, or
when the virtual IP moves. Values that belong to a host, such as its addresses, are not compared.

A text that may contain a password is shown as "(text 1)", "(text 2)" and so on. Hosts with the
same number have the same text. HBA rules that some hosts lack are listed below the table.

The exit status is 0 if all hosts were compared and nothing differs, and 1 otherwise.`,
		Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			var diff pcp.ConfigDiff
			err := runQuery(cmd.Context(), c, func(client *pcp.Client, ctx context.Context) (_ pcp.ConfigDiff, err error) {
				diff, err = client.ConfigDiff(ctx)
				return diff, err
			}, diffTable)
			if err == nil && len(diff.Differences)+len(diff.Unknown) > 0 {
				return printedError{errors.New("the hosts differ")}
			}
			return err
		},
	}
}

func diffTable(diff pcp.ConfigDiff, v view) string {
	var members []string
	for _, d := range diff.Differences {
		members = slices.AppendSeq(members, maps.Keys(d.Values))
	}
	members = slices.Compact(slices.Sorted(slices.Values(members)))
	columns := []column{{name: "KEY"}}
	for _, member := range members {
		columns = append(columns, column{name: cleantext.Name(member), minWidth: 12})
	}
	var rows [][]string
	var footer strings.Builder
	for _, d := range diff.Differences {
		row := []string{d.Key}
		for _, member := range members {
			value, compared := d.Values[member]
			if compared {
				value = cmp.Or(value, "(default)")
			}
			row = append(row, orDash(value))
			for _, rule := range d.Rules[member] {
				footer.WriteString(cleantext.Name(fmt.Sprintf("%s on %s has: %s", d.Key, member, rule)) + "\n")
			}
		}
		rows = append(rows, row)
	}
	for _, member := range slices.Sorted(maps.Keys(diff.Unknown)) {
		footer.WriteString(cleantext.Name(member+" was not fully compared: "+diff.Unknown[member]) + "\n")
	}
	text := "no differences\n"
	if len(rows) > 0 {
		text = v.table(columns, rows)
	}
	if footer.Len() > 0 {
		text += "\n" + footer.String()
	}
	return text
}
