//! Measures Tidemark against its baselines, in one run, on one machine.
//!
//! ```text
//! cargo build --release -p tidemark-cli -p tidemark-bench
//! target/release/tidemark-bench http
//! ```
//!
//! Figures are for comparing lines of one run with each other: machines are shared and noisy. Servers run
//! as processes of their own; their CPU time is the kernel's account of them.
#![allow(clippy::print_stdout, clippy::unwrap_used)] // its purpose; and it may fail loudly

mod agreed;
mod all;
mod append;
mod apps;
mod bank;
mod branch;
mod bulk;
mod catch_up;
mod cell;
mod changes;
mod churn;
mod density;
mod empty;
mod encrypted;
mod faces;
mod global_reads;
mod history;
mod http;
mod interference;
mod lag;
mod large;
mod load;
mod median;
mod neighbours;
mod new_replica;
mod on_demand;
mod paced;
mod page;
mod parents;
mod placement;
mod plot;
mod postgres;
mod rate;
mod rate_limiter;
mod read_your_writes;
mod rollout;
mod secured;
mod server;
mod sizes;
mod spread;
mod steady;
mod table;
mod tenants;
mod updates;
mod workloads;
mod world;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};

/// The allocator of `tidemark`, so that the baseline handlers use the same one.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Measures Tidemark beside what bounds it.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    what: Benchmark,
}

#[derive(Subcommand)]
enum Benchmark {
    /// Point reads, ranges and durable updates over HTTP at several numbers of connections, beside axum handlers
    /// that do nothing but return bytes, and writes to the same disk. Rounds alternate between them.
    Http {
        /// Seconds per round.
        #[arg(long, default_value = "2")]
        seconds: f64,
        /// Rounds per line; medians are printed.
        #[arg(long, default_value = "3")]
        rounds: usize,
        /// Connections, one table row per workload each.
        #[arg(long, value_delimiter = ',', default_value = "1,16,64,256")]
        connections: Vec<u64>,
        /// Only workloads whose name contains this.
        #[arg(long, default_value = "")]
        only: String,
        /// Another build of `tidemark`, such as the last release, to read and update beside this one.
        #[arg(long, value_name = "PROGRAM")]
        other: Option<String>,
    },
    /// What a data key costs: reads and updates at a voter without one and at a voter with one. Rounds alternate between them.
    Encrypted {
        /// Seconds per round.
        #[arg(long, default_value = "1")]
        seconds: f64,
        #[arg(long, default_value = "21")]
        rounds: usize,
        #[arg(long, default_value = "16")]
        connections: u64,
    },
    /// What TLS and signed tokens cost: point reads on kept connections with and without them, by the CPU of the node. Rounds
    /// alternate between them.
    Secured {
        /// Seconds per round.
        #[arg(long, default_value = "2")]
        seconds: f64,
        /// Rounds per line; medians are printed.
        #[arg(long, default_value = "9")]
        rounds: usize,
        /// Connections, one table row per way each.
        #[arg(long, value_delimiter = ',', default_value = "16,64")]
        connections: Vec<u64>,
    },
    /// The same node asked in D1's way and in libSQL's: point reads, and transactions that stay open. Rounds alternate between
    /// them.
    Faces {
        /// Seconds per round.
        #[arg(long, default_value = "2")]
        seconds: f64,
        /// Rounds per line; medians are printed.
        #[arg(long, default_value = "5")]
        rounds: usize,
        /// Connections, one table row per line each.
        #[arg(long, value_delimiter = ',', default_value = "16,64")]
        connections: Vec<u64>,
    },
    /// Durable updates with history and without it, the bytes that it keeps, and how soon a large database is there again.
    History {
        /// Seconds per round.
        #[arg(long, default_value = "2")]
        seconds: f64,
        /// Rounds per line; medians are printed.
        #[arg(long, default_value = "5")]
        rounds: usize,
        /// One-row updates whose bytes are counted.
        #[arg(long, default_value = "1000000")]
        updates: u64,
        /// Size of the large database.
        #[arg(long, default_value = "1024")]
        mib: u64,
    },
    /// Durable updates through the leader of cells of several sizes: rate, latency, and what each update costs
    /// every voter. Rounds alternate between the cells, all of which run throughout.
    Cell {
        /// Seconds per round.
        #[arg(long, default_value = "2")]
        seconds: f64,
        /// Rounds per line; medians are printed.
        #[arg(long, default_value = "3")]
        rounds: usize,
        /// Sizes of cells. The others are compared with the first.
        #[arg(long, value_delimiter = ',', default_value = "1,3")]
        voters: Vec<usize>,
        /// Connections, one table row per cell each.
        #[arg(long, value_delimiter = ',', default_value = "1,16,64,256")]
        connections: Vec<u64>,
    },
    /// From the answer of a write at the primary until it is readable at a replica, beyond the one-way delay.
    Lag {
        /// Writes.
        #[arg(long, default_value = "500")]
        writes: usize,
        /// One-way delay of the emulated link.
        #[arg(long, default_value = "40")]
        delay_ms: u64,
        /// Pause between writes.
        #[arg(long, default_value = "5")]
        pause_ms: u64,
    },
    /// A write and a read that sees it, in each of six regions: through the region's replica, and without one. Writes
    /// a table and a plot into the documentation.
    ReadYourWrites {
        /// Pairs of a write and a read, per region and way.
        #[arg(long, default_value = "200")]
        pairs: usize,
        /// Folder of the documentation.
        #[arg(long, default_value = "docs")]
        docs: PathBuf,
    },
    /// The setting `reads` with the value `global`, in six regions: reads, writes, faults, and what leases cost.
    GlobalReads(global_reads::Args),
    /// The global rate limiter of `examples/`: what a verdict takes in each region, and how many requests limiters
    /// that count by themselves would let in. Writes both into its page.
    RateLimiter {
        /// Verdicts per region.
        #[arg(long, default_value = "200")]
        takes: usize,
        /// The page.
        #[arg(long, default_value = "examples/rate-limiter/README.md")]
        page: PathBuf,
    },
    /// Durable updates for a minute, with its checkpoints and cuts of the log: the tail of their latency.
    Steady(steady::Args),
    /// Starting, waking, restoring three rows and catching up by one, on a small and on a large database.
    Sizes(sizes::Args),
    /// A branch of a large database until its first write, beside `cp` and `sync`, and the bytes that it writes.
    Branch(branch::Args),
    /// A new replica of a large, busy database, behind a narrow link that keeps breaking.
    NewReplica(new_replica::Args),
    /// The leader's CPU and bytes with two replicas, and with many more under those two.
    Parents(parents::Args),
    /// A replica that holds only what is read there: first reads, memory, a small disk.
    OnDemand(on_demand::Args),
    /// Random one-row updates beside PostgreSQL's: rate, and bytes in the log, to the disk and between voters.
    Updates(updates::Args),
    /// Point reads and updates that are spread evenly over many small databases, beside PostgreSQL with a schema for each.
    Spread(spread::Args),
    /// The transaction of `pgbench` that is like TPC-B, beside PostgreSQL with as many copies.
    Bank(bank::Args),
    /// Two cells far apart: a near write, a far write, and what writers wait during moves.
    Placement(placement::Args),
    /// Streams of changes, live queries and reads by GET, each beside its aim.
    Changes(changes::Args),
    /// A quiet tenant's reads and writes beside each kind of noisy one.
    Neighbours(neighbours::Args),
    /// End users: named reads beside plain ones, sockets that renew their tokens, and one abusive user.
    Apps(apps::Args),
    /// Many tenants are written and read within little memory.
    Tenants(tenants::Args),
    /// All tenants are migrated and queried, beside the requests of another one.
    Rollout(rollout::Args),
    /// Databases, branches and streams come and go for hours: memory, file handles, threads and disk.
    Churn(churn::Args),
    /// Start time and memory.
    Footprint,
    /// Many databases on one node, few of them in use: memory, start, first queries.
    Density {
        /// Databases.
        #[arg(long, default_value = "10000")]
        databases: usize,
        /// Those in use while others are asked for the first time.
        #[arg(long, default_value = "1000")]
        active: usize,
        /// Those asked for the first time.
        #[arg(long, default_value = "1000")]
        cold: usize,
        /// A replica beside it.
        #[arg(long)]
        replica: bool,
    },
    /// From the answer of a write to readable at a replica, at fixed rates of writes.
    Paced {
        /// Writes per second.
        #[arg(long, value_delimiter = ',', default_value = "100,500,1000")]
        rates: Vec<u32>,
        /// Length of a round.
        #[arg(long, default_value = "10")]
        seconds: u64,
        /// Rounds of each.
        #[arg(long, default_value = "3")]
        rounds: usize,
        /// One-way delay of the replica.
        #[arg(long, default_value = "40")]
        delay_ms: u64,
    },
    /// A write through a replica and a read of it there.
    OwnWrites {
        /// One-way delays of the replica, in milliseconds.
        #[arg(long, value_delimiter = ',', default_value = "10,40,100")]
        delays_ms: Vec<u64>,
        /// Writes.
        #[arg(long, default_value = "100")]
        writes: usize,
    },
    /// How fast a replica that was away comes up to the primary.
    CatchUp {
        /// Transactions that it missed.
        #[arg(long, value_delimiter = ',', default_value = "12800,64000")]
        transactions: Vec<u64>,
        /// Rounds of each.
        #[arg(long, default_value = "3")]
        rounds: usize,
        /// Megabits per second of the links; 0 for as many as loopback takes.
        #[arg(long, value_delimiter = ',', default_value = "0,100")]
        megabits: Vec<u64>,
        /// How the stream is compressed.
        #[arg(long, value_delimiter = ',', default_value = "zstd,none")]
        compression: Vec<String>,
    },
    /// Point reads while checkpoints, an import and the bootstrap of a replica run.
    Interference {
        /// Reads per second.
        #[arg(long, default_value = "2000")]
        rate: u32,
        /// Seconds of each line at least.
        #[arg(long, default_value = "10")]
        seconds: u64,
        /// Megabytes to import.
        #[arg(long, default_value = "1000")]
        import: u64,
    },
    /// Batches, large rows and many databases, closed-loop.
    Workloads {
        /// Seconds per round.
        #[arg(long, default_value = "2")]
        seconds: u64,
        /// Rounds per line; medians are printed.
        #[arg(long, default_value = "3")]
        rounds: usize,
        /// Connections.
        #[arg(long, default_value = "64")]
        connections: u64,
    },
    /// Sessions that read and write through a replica, 95 to 5.
    Sessions {
        /// How long.
        #[arg(long, default_value = "10")]
        seconds: u64,
        /// One-way delay of the replica.
        #[arg(long, default_value = "40")]
        delay_ms: u64,
        /// Sessions, each with one request at a time.
        #[arg(long, default_value = "64")]
        sessions: u64,
    },
    /// Leaders of a cell of three that are killed while a client writes.
    Failover {
        /// How many.
        #[arg(long, default_value = "10")]
        times: usize,
    },
    /// Everything, one after the other.
    All {
        /// Only what has this in its name.
        #[arg(long, default_value = "")]
        only: String,
        /// File for the figures as JSON.
        #[arg(long)]
        json: Option<PathBuf>,
        /// File for the rates over HTTP as SVG.
        #[arg(long)]
        plot: Option<PathBuf>,
    },
    /// The handler to compare with. Prints its address.
    #[command(hide = true)]
    Empty(empty::Syncing),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    // The program that is measured lies beside this one, so it has the same profile.
    anyhow::ensure!(
        !cfg!(debug_assertions),
        "a development build is too slow to measure: use `cargo build --release -p tidemark-cli -p tidemark-bench`"
    );
    match arguments.what {
        Benchmark::Http {
            seconds,
            rounds,
            connections,
            only,
            other,
        } => {
            http::run(
                Duration::from_secs_f64(seconds),
                rounds,
                &connections,
                &only,
                other.as_deref(),
            )
            .await
        }
        Benchmark::Secured {
            seconds,
            rounds,
            connections,
        } => secured::run(Duration::from_secs_f64(seconds), rounds, &connections).await,
        Benchmark::Encrypted {
            seconds,
            rounds,
            connections,
        } => encrypted::run(Duration::from_secs_f64(seconds), rounds, connections).await,
        Benchmark::Steady(args) => steady::run(args).await,
        Benchmark::Faces {
            seconds,
            rounds,
            connections,
        } => faces::run(Duration::from_secs_f64(seconds), rounds, &connections).await,
        Benchmark::History {
            seconds,
            rounds,
            updates,
            mib,
        } => history::run(Duration::from_secs_f64(seconds), rounds, updates, mib).await,
        Benchmark::Cell {
            seconds,
            rounds,
            voters,
            connections,
        } => {
            cell::run(
                Duration::from_secs_f64(seconds),
                rounds,
                &voters,
                &connections,
            )
            .await
        }
        Benchmark::Lag {
            writes,
            delay_ms,
            pause_ms,
        } => {
            let (delay, pause) = (
                Duration::from_millis(delay_ms),
                Duration::from_millis(pause_ms),
            );
            lag::run(writes, delay, pause).await
        }
        Benchmark::ReadYourWrites { pairs, docs } => read_your_writes::run(pairs, &docs).await,
        Benchmark::GlobalReads(args) => global_reads::run(args).await,
        Benchmark::RateLimiter { takes, page } => rate_limiter::run(takes, &page).await,
        Benchmark::Sizes(args) => sizes::run(args).await,
        Benchmark::Branch(args) => branch::run(args).await,
        Benchmark::NewReplica(args) => new_replica::run(args).await,
        Benchmark::OnDemand(args) => on_demand::run(args).await,
        Benchmark::Parents(args) => parents::run(args).await,
        Benchmark::Updates(args) => updates::run(args).await,
        Benchmark::Spread(args) => spread::run(args).await,
        Benchmark::Bank(args) => bank::run(args).await,
        Benchmark::Placement(args) => placement::run(args).await,
        Benchmark::Changes(args) => changes::run(args).await,
        Benchmark::Neighbours(args) => neighbours::run(args).await,
        Benchmark::Apps(args) => apps::run(args).await,
        Benchmark::Tenants(args) => tenants::run(args).await,
        Benchmark::Rollout(args) => rollout::run(args).await,
        Benchmark::Churn(args) => churn::run(args).await,
        Benchmark::Footprint => lag::footprint().await,
        Benchmark::Density {
            databases,
            active,
            cold,
            replica,
        } => density::run(databases, active, cold, replica).await,
        Benchmark::Paced {
            rates,
            seconds,
            rounds,
            delay_ms,
        } => {
            let delay = Duration::from_millis(delay_ms);
            paced::lag(&rates, Duration::from_secs(seconds), rounds, delay).await
        }
        Benchmark::OwnWrites { delays_ms, writes } => {
            let delays = delays_ms.into_iter().map(Duration::from_millis);
            paced::own_writes(delays, writes).await
        }
        Benchmark::CatchUp {
            transactions,
            rounds,
            megabits,
            compression,
        } => {
            let ways = megabits.iter().flat_map(|&megabits| {
                compression
                    .iter()
                    .map(move |compression| catch_up::LinkSetup {
                        megabits,
                        compression,
                    })
            });
            catch_up::run(&transactions, rounds, ways).await
        }
        Benchmark::Interference {
            rate,
            seconds,
            import,
        } => interference::run(rate, Duration::from_secs(seconds), import).await,
        Benchmark::Workloads {
            seconds,
            rounds,
            connections,
        } => workloads::run(Duration::from_secs(seconds), rounds, connections).await,
        Benchmark::Sessions {
            seconds,
            delay_ms,
            sessions,
        } => {
            let (seconds, delay) = (
                Duration::from_secs(seconds),
                Duration::from_millis(delay_ms),
            );
            workloads::sessions(seconds, delay, sessions).await
        }
        Benchmark::Failover { times } => workloads::failover(times).await,
        Benchmark::All { only, json, plot } => all::run(&only, json.as_deref(), plot.as_deref()),
        Benchmark::Empty(syncing) => empty::serve(syncing).await,
    }
}
