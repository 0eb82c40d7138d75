package stomp

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// patience bounds the wait for a frame that must come.
const patience = time.Minute

// client sends bytes as they are, and leaves the escapes in what it reads. It shares no code with the gateway.
type client struct {
	t    *testing.T
	conn net.Conn
	in   *bufio.Reader
}

// received is a frame of a server. The end of the connection has the command "closed".
type received struct {
	command string
	headers map[string]string // the first of each name
	body    string
}

func dial(t *testing.T, addr string) *client {
	conn, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return &client{t, conn, bufio.NewReader(conn)}
}

func connect(t *testing.T, addr, version string) *client {
	c := dial(t, addr)
	c.send("CONNECT\naccept-version:" + version + "\nlogin:guest\npasscode:guest\n\n")
	require.Equal(t, version, c.read().headers["version"])
	return c
}

// send adds the NUL.
func (c *client) send(frame string) {
	_, err := io.WriteString(c.conn, frame+"\x00")
	require.NoError(c.t, err)
}

func (c *client) read() received {
	require.NoError(c.t, c.conn.SetReadDeadline(time.Now().Add(patience)))
	r := received{headers: map[string]string{}}
	for {
		line, err := c.in.ReadString('\n')
		if err != nil {
			require.False(c.t, err != io.EOF && err.(net.Error).Timeout(), "no frame has come")
			return received{command: "closed"}
		}
		line = line[:len(line)-1]
		name, value, _ := strings.Cut(line, ":")
		if r.command == "" {
			r.command = line
		} else if line == "" {
			break
		} else if _, repeated := r.headers[name]; !repeated {
			r.headers[name] = value
		}
	}
	size, _ := strconv.Atoi(r.headers["content-length"]) // both servers send it with every body
	body := make([]byte, size+1)
	_, err := io.ReadFull(c.in, body)
	require.NoError(c.t, err)
	require.Zero(c.t, body[size])
	r.body = string(body[:size])
	return r
}

var generated = regexp.MustCompile(`(session|amq\.gen)-[\w-]+`)

// String leaves out what no two servers have alike: generated names, the order of headers, and an error's details.
func (r received) String() string {
	switch r.command {
	case "closed":
		return r.command
	case "ERROR":
		return "ERROR " + r.headers["message"]
	case "RECEIPT":
		return "RECEIPT " + r.headers["receipt-id"]
	}
	var headers []string
	for name, value := range r.headers {
		if name != "server" && name != "content-length" {
			headers = append(headers, name+":"+generated.ReplaceAllString(value, "$1"))
		}
	}
	slices.Sort(headers)
	return fmt.Sprintf("%s %q %q", r.command, headers, r.body)
}
