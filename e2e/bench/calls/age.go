package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// These are the listeners of peers/sidecar-aged.yaml.
const (
	httpListener  = "127.0.0.1:9000"
	grpcListener  = "127.0.0.1:9001"
	tcpListener   = "127.0.0.1:9002"
	http2Listener = "127.0.0.1:9005"
	cacheListener = "127.0.0.1:9006"
	storeListener = "127.0.0.1:7070"
)

const (
	agingSeed    = 1
	agingWorkers = 100
	// snapshotSize is what an idle connection or a quiet stream has received.
	snapshotSize = 100_000
	// usesPerFate is how often each protocol meets each fate.
	usesPerFate = 16
	// Downloads have few sizes, so that the cache has hits.
	sizeStep          = 256 << 10
	sizeSteps         = 8
	maxValueSize      = 4000
	streamsPerChannel = 100
	slowReadSize      = 32 << 10
	slowReadPause     = 20 * time.Millisecond
)

// A download is a response body, and the connection or stream that carries it.
type download struct {
	body io.Reader
	// rest blocks after the body, for as long as the connection is open.
	rest io.Reader
	io.Closer
}

// A protocol starts a download of the given size.
type protocol func(size int) (download, error)

// A fate is what a client does with a download.
type fate func(d download, size int) error

// age runs all uses of a sidecar in a seeded order, and exits if a connection or stream that it left open ends.
func age(o options) error {
	random := rand.New(rand.NewPCG(agingSeed, 0))
	plain, tcp, mesh := overHTTP(httpListener), overHTTP(tcpListener), overHTTP(o.address+":8080")
	var uses []caller
	add := func(open protocol, size int, finish fate) {
		uses = append(uses, func() error {
			d, err := open(size)
			if err != nil {
				return err
			}
			return finish(d, size)
		})
	}
	// An idle HTTP connection keeps no socket to the server, so the others have larger shares.
	idle := []protocol{tcp, tcp, tcp, tcp, overWebSocket, overWebSocket, overWebSocket, mesh, mesh, plain}
	for i := range o.count {
		add(idle[i%len(idle)], snapshotSize, leaveOpen)
	}
	for _, open := range []protocol{plain, tcp, mesh, overWebSocket, overHTTP2(), overHTTP(cacheListener)} {
		for range usesPerFate {
			for _, finish := range []fate{readFast, readSlowly, abort} {
				add(open, (1+random.IntN(sizeSteps))*sizeStep, finish)
			}
			add(open, len(smallBody), readFast)
		}
	}
	var channel *grpc.ClientConn
	for i := range o.count / 3 {
		if i%streamsPerChannel == 0 {
			// Every fifth channel goes through the mesh.
			address := grpcListener
			if i/streamsPerChannel%5 == 4 {
				address = o.address + ":8081"
			}
			var err error
			if channel, err = connect(address); err != nil {
				return err
			}
		}
		uses = append(uses, watch(channel), useStore(i, 1+random.IntN(maxValueSize)))
	}
	random.Shuffle(len(uses), func(i, j int) { uses[i], uses[j] = uses[j], uses[i] })
	callAll(uses, agingWorkers)
	return hold(nil)
}

// callAll makes the calls in order, with a limit on how many run concurrently.
func callAll(calls []caller, limit int) {
	running := make(chan struct{}, limit)
	var group sync.WaitGroup
	for _, call := range calls {
		running <- struct{}{}
		group.Go(func() {
			if err := call(); err != nil {
				exit(err)
			}
			<-running
		})
	}
	group.Wait()
}

func overHTTP(address string) protocol {
	return func(size int) (download, error) {
		connection, err := net.Dial("tcp", address)
		if err != nil {
			return download{}, err
		}
		reader := bufio.NewReader(connection)
		body, err := get(connection, reader, objectPath(size))
		return download{body, reader, connection}, err
	}
}

// overWebSocket receives the body as one binary message.
func overWebSocket(size int) (download, error) {
	connection, err := net.Dial("tcp", httpListener)
	if err != nil {
		return download{}, err
	}
	fmt.Fprintf(connection, "GET /websocket/%d HTTP/1.1\r\nHost: app\r\n%sSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %s\r\n\r\n",
		size, upgradeHeaders, webSocketKey)
	reader := bufio.NewReader(connection)
	response, err := http.ReadResponse(reader, nil)
	if err != nil {
		return download{}, err
	}
	if response.StatusCode != http.StatusSwitchingProtocols {
		return download{}, fmt.Errorf("unexpected response to an upgrade: %s", response.Status)
	}
	return download{io.LimitReader(reader, int64(size)), reader, connection}, expect(reader, frameHeader(size))
}

// overHTTP2 shares a connection among its downloads. The small window lets a slow reader hold up its stream.
func overHTTP2() protocol {
	transport := &http.Transport{Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: chunkSize}}
	transport.Protocols.SetUnencryptedHTTP2(true)
	client := http.Client{Transport: transport}
	return func(size int) (download, error) {
		response, err := client.Get("http://" + http2Listener + objectPath(size))
		if err != nil {
			return download{}, err
		}
		if response.StatusCode != http.StatusOK {
			return download{}, fmt.Errorf("unexpected response over HTTP/2: %s", response.Status)
		}
		return download{body: response.Body, Closer: response.Body}, nil
	}
}

func readFast(d download, size int) error {
	defer d.Close()
	return skip(d.body, size)
}

func readSlowly(d download, size int) error {
	defer d.Close()
	for ; size > 0; size -= slowReadSize {
		time.Sleep(slowReadPause)
		if err := skip(d.body, min(size, slowReadSize)); err != nil {
			return err
		}
	}
	return nil
}

// abort closes with unread data, which resets the connection or stream.
func abort(d download, size int) error { return readFast(d, size/2) }

func leaveOpen(d download, size int) error {
	if err := skip(d.body, size); err != nil {
		return err
	}
	go func() {
		_, err := d.rest.Read(make([]byte, 1))
		exit(fmt.Errorf("an idle connection ended: %v", err))
	}()
	return nil
}

// watch opens a stream that stays quiet after its first message.
func watch(channel *grpc.ClientConn) caller {
	return func() error {
		stream, err := openStream(channel, "Watch")
		if err != nil {
			return err
		}
		snapshot := new(wrapperspb.BytesValue)
		if err := errors.Join(stream.SendMsg(wrapperspb.Int64(snapshotSize)), stream.CloseSend(), stream.RecvMsg(snapshot)); err != nil {
			return err
		}
		go func() { exit(fmt.Errorf("a quiet stream ended: %v", expectEnd(stream))) }()
		return checkSize(snapshot, snapshotSize)
	}
}

// useStore writes a key and reads it back, on a new connection.
func useStore(key, size int) caller {
	value := strings.Repeat("x", size)
	send := func(connection net.Conn, reader *bufio.Reader) error {
		fmt.Fprintf(connection, "PUT /map?k=%d HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", key, len(value), value)
		if err := skipSuccessHead(reader); err != nil {
			return err
		}
		fmt.Fprintf(connection, "GET /map?k=%d HTTP/1.1\r\nHost: localhost\r\n\r\n", key)
		if err := skipSuccessHead(reader); err != nil {
			return err
		}
		return expect(reader, fmt.Appendf(nil, "%d=%s\n", key, value))
	}
	return onNewConnections(options{address: storeListener, count: 1}, send)[0]
}
