//! Tests of the limits, with real loopback connections.

use super::*;

#[test]
fn the_heaviest_addresses_lose_their_largest_connections() {
    let victims = |limit| {
        let samples = [(1, 30), (1, 20), (1, 25), (2, 60), (3, 10)];
        let sample = |(last, bytes)| (AddressKey::of([192, 0, 2, last].into()), bytes, bytes);
        choose_victims(samples.into_iter().map(sample), limit)
    };
    assert!(victims(145).is_empty());
    assert_eq!(victims(144), [30]);
    assert_eq!(victims(40), [30, 60, 25]);
}

#[cfg(target_os = "linux")]
mod linux {
    use futures::FutureExt;
    use socket2::{SockFilter, SockRef};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    const LIMIT: usize = 1 << 20;

    fn kernel_buffers() -> Arc<KernelBuffers> {
        let metrics = FrontMetrics::register(&instrumentation::Registry::new()).unwrap();
        Arc::new(KernelBuffers::new(LIMIT, metrics))
    }

    /// The host's end and the peer's end of a connection that has carried a fast transfer in each
    /// direction, so that the kernel has grown its windows.
    async fn connect(all: &Arc<KernelBuffers>) -> (MeteredStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut peer = TcpStream::connect(address).await.unwrap();
        let (mut tcp, _) = listener.accept().await.unwrap();
        SockRef::from(&tcp).set_tcp_notsent_lowat(16 << 10).unwrap();
        transfer(&mut tcp, &mut peer, 8 << 20).await;
        transfer(&mut peer, &mut tcp, 8 << 20).await;
        (all.meter(tcp, AddressKey::of(address.ip())), peer)
    }

    async fn transfer(
        from: &mut (impl AsyncWriteExt + Unpin),
        to: &mut (impl AsyncReadExt + Unpin),
        bytes: usize,
    ) {
        let sent = vec![7; bytes];
        let mut received = vec![0; bytes];
        let both = async { tokio::try_join!(from.write_all(&sent), to.read_exact(&mut received)) };
        timeout(Duration::from_secs(60), both)
            .await
            .unwrap()
            .unwrap();
        assert!(sent == received);
    }

    /// Writes until the kernel takes no more, and returns the bytes written.
    async fn fill(stream: &mut (impl AsyncWriteExt + Unpin)) -> usize {
        let mut total = 0;
        let pause = Duration::from_millis(50);
        while let Ok(written) = timeout(pause, stream.write(&[7; 32 << 10])).await {
            total += written.unwrap();
        }
        total
    }

    fn sample(all: &KernelBuffers, stream: &MeteredStream) -> Sample {
        stream.buffers().upgrade().unwrap().sample(&all.send_queues)
    }

    #[tokio::test]
    #[ignore = "slow: ./test core"]
    async fn input_that_waits_for_the_host_stops_growing_and_arrives_later() {
        let all = kernel_buffers();
        let mut connections = Vec::new();
        for _ in 0..24 {
            connections.push(connect(&all).await);
        }

        let mut sent = Vec::new();
        let mut held_after_limit = Vec::new();
        for (host, peer) in &mut connections {
            host.buffers().upgrade().unwrap().set_waiting_for_host(true);
            sent.push(fill(peer).await);
            if all.shares.input.get().is_some() {
                held_after_limit.push(sample(&all, host).waiting);
            }
            all.enforce(LIMIT);
        }
        assert!(held_after_limit.len() >= 12);
        let is_small = |bytes: &usize| *bytes <= 96 << 10;
        assert!(
            held_after_limit.iter().all(is_small),
            "{held_after_limit:?}"
        );

        // Nobody was reset, nothing is lost, and the buffers grow again.
        let watcher = Arc::clone(&all);
        tokio::spawn(async move { watcher.watch(|| 0).await });
        let catch_up = async |((host, peer), bytes): (&mut (MeteredStream, TcpStream), usize)| {
            let buffers = host.buffers().upgrade().unwrap();
            host.read_exact(&mut vec![0; bytes]).await.unwrap();
            transfer(peer, host, 1 << 20).await;
            let size = || SockRef::from(&*buffers.tcp()).recv_buffer_size().unwrap();
            testkit::eventually!(size() >= 128 << 10);
        };
        let catching_up = connections.iter_mut().zip(sent).map(catch_up);
        let all_caught_up = futures::future::join_all(catching_up);
        timeout(Duration::from_secs(60), all_caught_up)
            .await
            .unwrap();
    }

    /// Recent kernels let only root attach the filter.
    #[tokio::test]
    #[ignore = "slow: ./test core"]
    async fn unacknowledged_output_paces_the_writes_and_only_silent_peers_are_reset() {
        let all = kernel_buffers();
        let (mut honest, mut reader) = connect(&all).await;
        let mut silent = Vec::new();
        let mut written_after_limit = Vec::new();
        for _ in 0..12 {
            let (mut host, peer) = connect(&all).await;
            let drop_every_packet = [SockFilter::new(0x06, 0, 0, 0)];
            SockRef::from(&peer)
                .attach_filter(&drop_every_packet)
                .unwrap();
            let share = all.shares.output.get();
            let written = fill(&mut host).await;
            let held = sample(&all, &host);
            assert_eq!(held.pinned + held.in_transit, written);
            if let Some(share) = share {
                assert!(written <= share);
                written_after_limit.push(written);
            }
            all.enforce(LIMIT);
            silent.push((host, peer));
        }
        assert!(written_after_limit.len() >= 4, "{written_after_limit:?}");

        let watcher = Arc::clone(&all);
        tokio::spawn(async move { watcher.watch(|| 0).await });
        transfer(&mut honest, &mut reader, 1 << 20).await;
        let is_reset = |(host, _): &mut (MeteredStream, TcpStream)| {
            matches!(host.read(&mut [0]).now_or_never(), Some(Err(_)))
        };
        while !silent.iter_mut().any(is_reset) {
            assert!(sample(&all, &silent[0].0).silence < 6 * ACKNOWLEDGEMENT_TIMEOUT);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        transfer(&mut honest, &mut reader, 1 << 20).await;
    }
}
