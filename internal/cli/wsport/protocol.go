package wsport

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/coder/websocket"
)

const (
	// bufferBytes is what a connection keeps for each direction.
	bufferBytes = 4 << 10
	// textBytesMax bounds the body of a STOMP frame that is held in order to see whether it is text.
	textBytesMax = 64 << 10
)

// Protocol is how a gateway's bytes become the messages of a WebSocket.
type Protocol struct {
	name         string // in the command's flags
	subprotocols []string
	// send sends one message of what the gateway writes.
	send func(context.Context, *websocket.Conn, *bufio.Reader) error
}

// The protocols that browsers speak.
var (
	MQTT  = &Protocol{"mqtt", []string{"mqtt", "mqttv3.1"}, sendBytes}
	STOMP = &Protocol{"stomp", []string{"v12.stomp", "v11.stomp", "v10.stomp"}, sendFrame}
)

// sendBytes sends what has been written as a binary message. MQTT lets a message hold any part of any packets.
func sendBytes(ctx context.Context, socket *websocket.Conn, out *bufio.Reader) error {
	if _, err := out.Peek(1); err != nil {
		return err
	}
	written, _ := out.Peek(out.Buffered()) // neither this nor Discard fails within the buffer
	err := socket.Write(ctx, websocket.MessageBinary, written)
	_, _ = out.Discard(len(written))
	return err
}

// sendFrame sends a frame or a heart-beat as one message, which simple STOMP clients rely on. The message is binary if
// it is large, or not UTF-8: a browser ends the connection for such a text.
func sendFrame(ctx context.Context, socket *websocket.Conn, out *bufio.Reader) error {
	head, restBytes, err := readHead(out)
	if err != nil {
		return err
	}

	if restBytes > textBytesMax {
		message, err := socket.Writer(ctx, websocket.MessageBinary)
		if err != nil {
			return err
		}
		if _, err := io.CopyN(message, io.MultiReader(bytes.NewReader(head), out), int64(len(head)+restBytes)); err != nil {
			return err
		}
		return message.Close()
	}

	frame := append(head, make([]byte, restBytes)...)
	if _, err := io.ReadFull(out, frame[len(head):]); err != nil {
		return err
	}
	if utf8.Valid(frame) {
		return socket.Write(ctx, websocket.MessageText, frame)
	}
	return socket.Write(ctx, websocket.MessageBinary, frame)
}

// readHead reads up to an empty line, and returns how much of the frame follows. It reads only what our gateway
// writes: each body has its content-length, and each frame ends with a NUL and a line feed.
func readHead(out *bufio.Reader) (head []byte, restBytes int, _ error) {
	bodyBytes := 0
	for {
		line, err := out.ReadString('\n')
		if err != nil {
			return nil, 0, err
		}
		head = append(head, line...)

		switch length, isLength := strings.CutPrefix(line, "content-length:"); {
		case len(head) == 1: // a heart-beat
			return head, 0, nil
		case line == "\n":
			return head, bodyBytes + len("\x00\n"), nil
		case isLength:
			bodyBytes, _ = strconv.Atoi(strings.TrimSpace(length))
		}
	}
}
