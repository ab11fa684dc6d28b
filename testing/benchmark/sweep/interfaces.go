package main

import (
	"bufio"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"
)

var interfaceWorkloads = []workload{
	{"websockets", 200, "idle watches, each on a websocket", websockets},
	{"tcp-gateway", 3, "lists of 50 MB, and 1,000n small reads, through etcd gateway, without the member's cost", tcpGateway},
}

func websockets(r *run) {
	m, c := r.single()
	var sockets []*websocket
	defer func() {
		for _, socket := range sockets {
			socket.Close()
		}
	}()
	r.measure("open", func() {
		for i := range r.n {
			socket := r.dialWebsocket(m.url + "/v3/watch")
			sockets = append(sockets, socket)
			r.check(socket.send(fmt.Sprintf(`{"create_request":{"key":%q}}`, base64.StdEncoding.EncodeToString([]byte(key(i))))))
			r.check(socket.await(`"created"`))
		}
		r.sleep(time.Second)
	})
	r.measure("an event for each", func() {
		r.fill(c, len(sockets), 100)
		for _, socket := range sockets {
			r.check(socket.await(`"mod_revision"`))
		}
	})
}

// A websocket has just enough of the protocol for short messages.
type websocket struct {
	net.Conn
	reader *bufio.Reader
}

func (r *run) dialWebsocket(url string) *websocket {
	request, err := http.NewRequest(http.MethodGet, url, nil)
	r.check(err)
	request.Header = http.Header{
		"Connection": {"Upgrade"}, "Upgrade": {"websocket"},
		"Sec-Websocket-Version": {"13"}, "Sec-Websocket-Key": {base64.StdEncoding.EncodeToString(make([]byte, 16))},
	}
	conn, err := net.Dial("tcp", request.Host)
	r.check(err)
	deadline, _ := r.ctx.Deadline()
	r.check(conn.SetDeadline(deadline))
	r.check(request.Write(conn))
	socket := &websocket{conn, bufio.NewReader(conn)}
	response, err := http.ReadResponse(socket.reader, request)
	r.check(err)
	r.expect("as the status", response.StatusCode, http.StatusSwitchingProtocols)
	return socket
}

// send writes a text frame of less than 126 bytes, with a mask of zeros.
func (s *websocket) send(message string) error {
	_, err := s.Write(append([]byte{0x81, 0x80 | byte(len(message)), 0, 0, 0, 0}, message...))
	return err
}

// await reads until a JSON object ends that contains the text.
func (s *websocket) await(text string) error {
	for {
		if part, err := s.reader.ReadString('}'); err != nil || strings.Contains(part, text) {
			return err
		}
	}
}

func tcpGateway(r *run) {
	const values = 50
	m, direct := r.single()
	r.fill(direct, values, 1_000_000)
	m.uncounted.Store(true)
	address := r.freeAddress()
	p := r.spawn("etcd", "gateway", "start", "--endpoints="+strings.TrimPrefix(m.url, "http://"), "--listen-addr="+address)
	c := r.await(p, "http://"+address)
	r.measure("large lists", func() {
		r.each(r.n, 1, func(int) { r.expect("keys", len(r.get(c, "/k/", prefix).Kvs), values) })
	})
	r.measure("small reads", func() { r.each(1000*r.n, 1, func(int) { r.get(c, "none") }) })
}
