package mqttcli

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/internal/mqtt/sessionadmin"
	"github.com/vivarium-go/vivarium/zk"
)

// connectTimeout is how long mqtt-sessions waits for a ZooKeeper server.
const connectTimeout = 15 * time.Second

// sessionFlags are the flags of "vivarium mqtt-sessions".
type sessionFlags struct {
	servers, properties, jaas, name string
	secretFile                      string
	selection                       sessionadmin.Selection
	delete, all                     bool
}

func parseSessionFlags(args []string, stderr io.Writer) (f sessionFlags, err error) {
	set := cmdline.NewFlags("mqtt-sessions")
	servers := cmdline.ServerFlag(set, "127.0.0.1:2181", "the ZooKeeper servers, host:port with commas", "zookeeper")
	set.StringVar(&f.properties, "client-configuration", "", cmdline.ClientConfigurationUsage)
	cmdline.SecretFlag(set, &f.secretFile)
	set.StringVar(&f.jaas, "jaas", "", "a JAAS file whose section Client is the gateways' login at ZooKeeper")
	set.StringVar(&f.name, "name", "mqtt", "the gateways' Config.Name")
	set.StringVar(&f.selection.ID, "id", "", "select the session with this client id")
	set.StringVar(&f.selection.Prefix, "prefix", "", "select the sessions whose client ids begin with this")
	set.StringVar(&f.selection.User, "user", "", "select the sessions of this user")
	set.Func("absent-for", "select the sessions whose clients have been away for this `duration`", func(text string) error {
		away, err := time.ParseDuration(text)
		if err != nil || away <= 0 {
			return errors.New("want a duration above 0, such as 90m or 48h")
		}
		f.selection.LeftBefore = time.Now().Add(-away)
		return nil
	})

	set.BoolVar(&f.all, "all", false, "select all sessions")
	set.BoolVar(&f.delete, "delete", false, "delete the selected sessions, except those of connected clients, instead of listing them")
	if err := cmdline.Parse(set, args, stderr); err != nil {
		return f, err
	}
	f.servers = *servers

	set.Visit(func(given *flag.Flag) { // an unset shell variable must not widen the selection
		if slices.Contains([]string{"id", "prefix", "user", "name"}, given.Name) && given.Value.String() == "" {
			err = fmt.Errorf("%w: -%s is empty", cmdline.ErrUsage, given.Name)
		}
	})
	if err != nil {
		return f, err
	}

	switch narrowed := f.selection != (sessionadmin.Selection{}); {
	case narrowed && f.all:
		return f, fmt.Errorf("%w: -all excludes -id, -prefix, -user and -absent-for", cmdline.ErrUsage)
	case f.delete && !narrowed && !f.all:
		return f, fmt.Errorf("%w: -delete needs -id, -prefix, -user, -absent-for or -all", cmdline.ErrUsage)
	}
	return f, nil
}

// Sessions lists or deletes the stored sessions of a cluster's gateways.
func Sessions(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	f, err := parseSessionFlags(args, stderr)
	if err != nil {
		return err
	}
	cfg, err := cmdline.ZookeeperClient(f.properties, f.jaas, f.secretFile)
	if err != nil {
		return err
	}
	cfg.Servers = strings.Split(f.servers, ",")

	connecting, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	client, err := zk.Connect(connecting, cfg)
	if err != nil {
		return fmt.Errorf("ZooKeeper at %s: %w", f.servers, err)
	}
	defer client.Close()

	action := listSessions
	if f.delete {
		action = deleteSessions
	}
	probe := func(ctx context.Context) error {
		_, err := client.Exists(ctx, "/")
		if errors.Is(err, zk.ErrNoAuth) || errors.Is(err, zk.ErrNoNode) { // a server has said so
			return nil
		}
		return err
	}
	err = cmdline.WhileServed(ctx, probe, func(ctx context.Context) error {
		return action(ctx, sessionadmin.Store{Client: client, Name: f.name}, f.selection, stdout)
	})
	switch {
	case errors.Is(err, zk.ErrNoNode):
		return fmt.Errorf("no MQTT gateway with the name %q has run on this ensemble", f.name)
	case errors.Is(err, zk.ErrNoAuth):
		return fmt.Errorf("the sessions need the gateways' login at ZooKeeper, in -jaas: %w", err)
	default:
		return err
	}
}

func listSessions(ctx context.Context, store sessionadmin.Store, selection sessionadmin.Selection, out io.Writer) error {
	sessions, _, err := store.List(ctx, selection, math.MaxInt)
	if err != nil {
		return err
	}

	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "CLIENT\tUSER\tLEFT\tSUBSCRIPTIONS\tBYTES")
	for _, s := range sessions {
		left := "connected"
		if !s.Left.IsZero() {
			left = s.Left.UTC().Format(time.RFC3339)
		}
		fmt.Fprintf(table, "%q\t%q\t%s\t%d\t%d\n", s.ID, s.User, left, s.Subscriptions, s.Bytes)
	}
	return table.Flush()
}

func deleteSessions(ctx context.Context, store sessionadmin.Store, selection sessionadmin.Selection, out io.Writer) error {
	switch deleted, kept, err := store.Delete(ctx, selection); {
	case err != nil:
		return fmt.Errorf("after deleting %d: %w", deleted, err)
	case selection.ID != "" && kept > 0:
		return fmt.Errorf("client %q is connected", selection.ID)
	case selection.ID != "" && deleted == 0:
		return fmt.Errorf("no selected session has the client id %q", selection.ID)
	default:
		_, err = fmt.Fprintf(out, "deleted %d; kept %d of connected clients\n", deleted, kept)
		return err
	}
}
