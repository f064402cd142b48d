//! Links jemalloc's settings into the daemon, so that every build with jemalloc has them: also `cargo install`, which
//! reads no `.cargo/config.toml` of this repository.
//!
//! jemalloc reads the symbol `malloc_conf` before `main` starts (jemalloc(3), TUNING). Rust exports a symbol only with
//! `unsafe`, so the C compiler defines it.

#[cfg(feature = "jemalloc")]
const SETTINGS: [&str; 5] = [
    // Each arena keeps some memory after a burst. All threads share the locks of this one, which was measured on two
    // processors only.
    "narenas:1",
    // An idle thread doesn't empty its cache, so it caches small blocks only.
    "tcache_max:4096",
    // Free memory returns to the system after 5 s. With 2 s, large messages cost up to twice as much.
    "dirty_decay_ms:5000",
    // Otherwise every large block takes one more page, which is 6 % of each piece of an object.
    "cache_oblivious:false",
    // See `allocator::refuse_huge_pages`. This covers the heap before that, and the other commands.
    "thp:never",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    #[cfg(feature = "jemalloc")]
    link_settings()?;
    println!("cargo::rerun-if-changed=build.rs");
    Ok(())
}

#[cfg(feature = "jemalloc")]
fn link_settings() -> Result<(), Box<dyn std::error::Error>> {
    let source = std::path::PathBuf::from(std::env::var("OUT_DIR")?).join("malloc_conf.c");
    std::fs::write(&source, format!("const char *malloc_conf = \"{}\";\n", SETTINGS.join(",")))?;
    // As an object file: the linker would not search a library for a symbol that jemalloc defines weakly.
    for object in cc::Build::new().file(source).try_compile_intermediates()? {
        println!("cargo::rustc-link-arg-bins={}", object.display());
    }
    Ok(())
}
