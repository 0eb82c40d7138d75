package zkcli

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/internal/security/secret"
)

// wordTimeout bounds the exchange of a four-letter word.
const wordTimeout = 5 * time.Second

// Status prints what zkServer.sh status prints.
func Status(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	set := cmdline.NewFlags("status")
	properties := set.String("client-configuration", "", cmdline.ClientConfigurationUsage)
	var secretFile string
	cmdline.SecretFlag(set, &secretFile)
	server := cmdline.ServerFlag(set, "127.0.0.1:2181", "host:port for clients", "zookeeper")
	if err := cmdline.Parse(set, args, stderr); err != nil {
		return err
	}

	host, port, err := net.SplitHostPort(*server)
	if err != nil {
		return fmt.Errorf("%w: -server: %w", cmdline.ErrUsage, err)
	}

	cfg, err := cmdline.ZookeeperClient(*properties, "", secretFile)
	if err != nil {
		return err
	}

	fmt.Fprintf(stdout, "Client port found: %s. Client address: %s. Client SSL: %t.\n", port, host, cfg.TLS != nil)
	text, err := sendFourLetterWord(ctx, *server, cfg.TLS, "srvr")
	if ctx.Err() != nil {
		return ctx.Err() // an interrupt says nothing about the server
	}

	for line := range strings.Lines(text) {
		if err == nil && strings.HasPrefix(line, "Mode: ") {
			_, err := io.WriteString(stdout, line)
			return err
		}
	}
	fmt.Fprintln(stdout, "Error contacting service. It is probably not running.")
	timedOut := errors.Is(err, net.ErrClosed) // sendFourLetterWord closes the connection at its timeout

	// A port with TLS takes the four bytes for the start of a handshake, and waits for more.
	if cfg.TLS == nil && timedOut {
		return fmt.Errorf("no response in %v; does the port need -secret-file or -client-configuration? %w", wordTimeout, err)
	}
	return cmp.Or(secret.Explain(cfg.TLS, err), errors.New(strings.TrimSpace(text)))
}

// sendFourLetterWord sends a four-letter word and returns the response.
func sendFourLetterWord(ctx context.Context, server string, secure *tls.Config, word string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, wordTimeout)
	defer cancel()
	var dialer interface {
		DialContext(ctx context.Context, network, address string) (net.Conn, error)
	} = new(net.Dialer)
	if secure != nil {
		dialer = &tls.Dialer{Config: secure} // the name to verify is the server's host
	}

	c, err := dialer.DialContext(ctx, "tcp", server)
	if err != nil {
		return "", err
	}
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	defer stop()
	if _, err := io.WriteString(c, word); err != nil {
		return "", err
	}
	text, err := io.ReadAll(io.LimitReader(bufio.NewReader(c), 16<<20))
	return string(text), err
}
