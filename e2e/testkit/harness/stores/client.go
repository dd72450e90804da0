// Package stores runs groups of key-value stores and of Valkey on loopback, and talks to their Redis ports.
package stores

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"
)

// Timeout is the time after which a server counts as hanging.
const Timeout = 30 * time.Second

// A reply is nil, an int64, a string, a Status, an ErrorReply or a []any of replies.
type (
	Status     string
	ErrorReply string
)

// Client is one connection in RESP2. Unlike a Redis library, it never retries or sends commands of its own.
type Client struct {
	connection net.Conn
	reader     *bufio.Reader
	output     []byte
}

func Dial(address string) (*Client, error) {
	connection, err := net.DialTimeout("tcp", address, Timeout)
	if err != nil {
		return nil, err
	}
	return &Client{connection: connection, reader: bufio.NewReader(connection)}, nil
}

func (c *Client) Close() {
	// Nothing is buffered, so there is nothing to report.
	_ = c.connection.Close()
}

// Do sends a pipeline and returns its last reply. It fails if any reply is an error.
func (c *Client) Do(commands ...[]string) (reply any, err error) {
	if err := c.Send(commands...); err != nil {
		return nil, err
	}
	for _, command := range commands {
		if reply, err = c.Receive(); err != nil {
			return nil, err
		}
		if text, isError := reply.(ErrorReply); isError {
			return nil, fmt.Errorf("%s failed: %s", command[0], text)
		}
	}
	return reply, nil
}

// Send writes a pipeline, whose replies must arrive within the Timeout.
func (c *Client) Send(commands ...[]string) error {
	c.output = c.output[:0]
	for _, command := range commands {
		c.appendLength('*', len(command))
		for _, word := range command {
			c.appendLength('$', len(word))
			c.output = append(append(c.output, word...), "\r\n"...)
		}
	}
	if err := c.connection.SetDeadline(time.Now().Add(Timeout)); err != nil {
		return err
	}
	_, err := c.connection.Write(c.output)
	return err
}

func (c *Client) appendLength(kind byte, length int) {
	c.output = append(strconv.AppendInt(append(c.output, kind), int64(length), 10), "\r\n"...)
}

func (c *Client) Receive() (any, error) {
	line, err := c.reader.ReadString('\n')
	if err != nil {
		return nil, err
	}
	text := strings.TrimSuffix(line[1:], "\r\n")
	switch line[0] {
	case '+':
		return Status(text), nil
	case '-':
		return ErrorReply(text), nil
	}
	number, err := strconv.ParseInt(text, 10, 64)
	switch {
	case err != nil || !strings.Contains(":$*", line[:1]):
		return ErrorReply(fmt.Sprintf("malformed reply %q", line)), nil
	case line[0] == ':':
		return number, nil
	case number < 0:
		return nil, nil
	case line[0] == '$':
		data := make([]byte, number+2)
		_, err := io.ReadFull(c.reader, data)
		return string(data[:number]), err
	}
	items := make([]any, number)
	for index := range items {
		if items[index], err = c.Receive(); err != nil {
			return nil, err
		}
	}
	return items, nil
}
