//! One call of a SQL function that is written in Rust: its arguments, its result, and data cached between rows.

use std::any::Any;
use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{ptr, slice};

use tidemark_libsql as c;
use tidemark_protocol::Value;

use super::FunctionMemory;
use super::result_code::Code;

const CLIENT_DATA_KEY: &CStr = c"tidemark";
/// This much work makes [`spend`] check the deadline at once.
pub(crate) const CHECK_UNITS: usize = 64 << 10;
const UTF8: u8 = 1;
const _: () = assert!(c::SQLITE_UTF8 == UTF8 as c_int);

/// A SQL function without side effects, which views, triggers and constraints may call too.
pub(super) struct Function {
    pub(super) name: &'static CStr,
    argument_count: c_int,
    /// Equal arguments give equal results, so indexes and generated columns may use it.
    is_deterministic: bool,
    /// It makes the result, or for an aggregate it takes one row.
    run: Run,
    /// It makes the result of an aggregate.
    finish: Option<Run>,
}

type Run = fn(&Call<'_>) -> Result<Outcome, Failure>;

impl Function {
    pub(super) const fn deterministic(
        name: &'static CStr,
        argument_count: c_int,
        run: Run,
    ) -> Self {
        Self {
            name,
            argument_count,
            is_deterministic: true,
            run,
            finish: None,
        }
    }

    /// Both parts reach the aggregate's state through [`Call::with_state`]. The outcome of a `step` is ignored, unless it fails.
    pub(super) const fn aggregate(
        name: &'static CStr,
        argument_count: c_int,
        step: Run,
        finish: Run,
    ) -> Self {
        Self {
            finish: Some(finish),
            ..Self::volatile(name, argument_count, step)
        }
    }

    pub(super) const fn volatile(name: &'static CStr, argument_count: c_int, run: Run) -> Self {
        Self {
            is_deterministic: false,
            ..Self::deterministic(name, argument_count, run)
        }
    }
}

pub(super) enum Outcome {
    Value(Value),
    /// A text that need not be UTF-8.
    Text(Vec<u8>),
    Argument(usize),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    /// The result would be longer than a value may be.
    TooLong,
    /// There is no memory for an argument or the result.
    NoMemory,
    /// The statement has passed its deadline, or its limit on steps.
    Interrupted,
    /// Anything else, with the message for the client.
    Message(String),
}

/// The storage class of an argument.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Class {
    Null,
    Integer(i64),
    Real,
    Text,
    Blob,
}

/// What the result of a call is for. `doubled-number.patch` explains why that matters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ResultUse {
    Plain,
    /// An index, a generated column or a `CHECK` of a row that is being written.
    NewRow,
    /// The same of a row that an earlier release may have written.
    ExistingRow,
}

impl ResultUse {
    pub(super) fn of_running_call() -> Self {
        match c::tidemark_result_use() {
            1 => Self::NewRow,
            2 => Self::ExistingRow,
            _ => Self::Plain,
        }
    }
}

pub(super) struct Call<'c> {
    context: *mut c::sqlite3_context,
    values: &'c [*mut c::sqlite3_value],
    /// The bytes that [`Call::reserve`] has charged.
    reserved: (Cell<usize>, FunctionMemory),
}

/// Adds functions to those that all connections have.
///
/// # Safety
///
/// SQLite is initialised, and no other thread uses it.
pub(super) unsafe fn add_to_all(functions: &'static [Function]) -> Result<(), Code> {
    functions.iter().try_for_each(|function| {
        let flags = c::SQLITE_DETERMINISTIC * c_int::from(function.is_deterministic);
        let data = ptr::from_ref(function).cast_mut().cast::<c_void>();
        let finish = function.finish.map(|_| x_finish as unsafe extern "C" fn(_));
        let (name, count) = (function.name.as_ptr(), function.argument_count);
        // SAFETY: the caller vouches for SQLite; name and user data live as long as the program.
        Code::check(unsafe { c::tidemark_add_function(name, count, flags, data, x_call, finish) })
    })
}

/// Adds functions to an open connection.
///
/// # Safety
///
/// `connection` is open, and nobody else uses it.
pub(super) unsafe fn add_to(
    connection: *mut c::sqlite3,
    functions: &'static [Function],
) -> Result<(), Code> {
    for function in functions {
        let mut flags = c::SQLITE_UTF8 | c::SQLITE_INNOCUOUS;
        if function.is_deterministic {
            flags |= c::SQLITE_DETERMINISTIC;
        }
        // SAFETY: the caller vouches for the connection; name and user data live as long as the program.
        Code::check(unsafe {
            c::sqlite3_create_function_v2(
                connection,
                function.name.as_ptr(),
                function.argument_count,
                flags,
                ptr::from_ref(function).cast_mut().cast::<c_void>(),
                Some(x_call),
                None,
                None,
                None,
            )
        })?;
    }
    Ok(())
}

/// Stores a value on the connection for its SQL functions. It is dropped on close, or if SQLite is out of memory.
///
/// # Safety
///
/// `connection` is open, and nobody else uses it.
pub(super) unsafe fn attach<T: Any + Send>(connection: *mut c::sqlite3, attached: T) {
    let kept = Box::into_raw(Box::<AuxData>::new(Box::new(attached)));
    // SAFETY: SQLite copies the name, owns the box from here on, and passes it to `x_drop` once.
    unsafe {
        c::sqlite3_set_clientdata(
            connection,
            CLIENT_DATA_KEY.as_ptr(),
            kept.cast(),
            Some(x_drop),
        )
    };
}

/// Counts work of the running statement, in bytes or nanoseconds. Fails once the statement must stop.
pub(crate) fn spend(units: usize) -> Result<(), Failure> {
    match c::tidemark_spend(u32::try_from(units).unwrap_or(u32::MAX)) {
        0 => Ok(()),
        _ => Err(Failure::Interrupted),
    }
}

impl Call<'_> {
    /// Call this before work that cannot be interrupted. If others wait for this thread, the read starts over on another.
    pub(super) fn leave_awaited_thread(&self) -> Result<(), Failure> {
        // SAFETY: the context lives during the call.
        match unsafe { super::connection::stop_if_urgent(self.context) } {
            true => Err(Failure::Interrupted),
            false => Ok(()),
        }
    }

    /// Returns the value that [`attach`] stored on the connection.
    pub(super) fn attached<T: Any>(&self) -> Option<&T> {
        // SAFETY: the pointer is null or comes from `attach`, and the connection outlives the call.
        let kept = unsafe {
            let connection = c::sqlite3_context_db_handle(self.context);
            c::sqlite3_get_clientdata(connection, CLIENT_DATA_KEY.as_ptr())
                .cast::<AuxData>()
                .as_ref()
        };
        kept?.downcast_ref()
    }

    /// Returns an argument's storage class. Call it before [`Call::bytes`], which may convert a blob to text.
    pub(super) fn class(&self, index: usize) -> Class {
        let value = self.values[index];
        // SAFETY: the value lives during the call. Reading an integer as one converts nothing.
        unsafe {
            match c::sqlite3_value_type(value) {
                c::SQLITE_INTEGER => Class::Integer(c::sqlite3_value_int64(value)),
                c::SQLITE_FLOAT => Class::Real,
                c::SQLITE_TEXT => Class::Text,
                c::SQLITE_BLOB => Class::Blob,
                _ => Class::Null,
            }
        }
    }

    /// The bytes of an argument, or the digits of a number. `None` for NULL.
    pub(super) fn bytes(&self, index: usize) -> Result<Option<&[u8]>, Failure> {
        if self.class(index) == Class::Null {
            return Ok(None);
        }
        let value = self.values[index];
        // SAFETY: the text stays valid until the value is converted again, which no method here does. The pointer is read before the
        // length, as SQLite's manual requires.
        unsafe {
            let text = c::sqlite3_value_text(value);
            if text.is_null() {
                return Err(Failure::NoMemory);
            }
            let length = usize::try_from(c::sqlite3_value_bytes(value)).unwrap_or(0);
            spend(length)?;
            Ok(Some(slice::from_raw_parts(text, length)))
        }
    }

    /// Returns an argument as `CAST(… AS REAL)` does.
    pub(super) fn real(&self, index: usize) -> f64 {
        // SAFETY: the value lives during the call, and reading it as a number leaves its bytes in place.
        unsafe { c::sqlite3_value_double(self.values[index]) }
    }

    /// Charges memory to the statement until the call ends.
    pub(super) fn reserve(&self, bytes: usize) -> Result<(), Failure> {
        spend(bytes)?;
        let (reserved, memory) = &self.reserved;
        reserved.update(|it| it.saturating_add(bytes));
        memory
            .grow_to(reserved.get())
            .then_some(())
            .ok_or(Failure::NoMemory)
    }

    /// Returns room for a result of this length, if a value may have it.
    pub(super) fn buffer(&self, length: usize) -> Result<Vec<u8>, Failure> {
        if length > self.value_bytes_max() {
            return Err(Failure::TooLong);
        }
        self.reserve(length)?;
        Ok(Vec::with_capacity(length))
    }

    /// Runs `work` on the state of the aggregate's present group. Only an aggregate may call this, and always with one type.
    pub(super) fn with_state<T: Any + Default + Send, R>(
        &self,
        work: impl FnOnce(&mut T) -> R,
    ) -> Result<R, Failure> {
        // SAFETY: the call is an aggregate's. The state is not borrowed otherwise, because no caller nests this method.
        let state = unsafe { state_of(self.context) }.ok_or(Failure::NoMemory)?;
        let state = state.get_or_insert_with(|| Box::new(Box::<T>::default()));
        Ok(work(state.downcast_mut().expect("one type of state")))
    }

    /// Like [`Call::bytes`], up to the first zero byte, where SQLite's own functions on texts stop too.
    pub(super) fn text(&self, index: usize) -> Result<Option<&[u8]>, Failure> {
        Ok(self
            .bytes(index)?
            .map(|bytes| CStr::from_bytes_until_nul(bytes).map_or(bytes, CStr::to_bytes)))
    }

    /// Whether this call must give the result of earlier releases, because a table stores such results.
    pub(super) fn keeps_old_results(&self) -> bool {
        // SAFETY: the context lives during the call.
        unsafe { c::tidemark_keeps_old_results(self.context) != 0 }
    }

    pub(super) fn count(&self) -> usize {
        self.values.len()
    }

    /// The length that a value may have on this connection.
    pub(super) fn value_bytes_max(&self) -> usize {
        self.limit(c::SQLITE_LIMIT_LENGTH)
    }

    /// One of the connection's limits, by SQLite's number.
    pub(super) fn limit(&self, limit: c_int) -> usize {
        // SAFETY: the context lives during the call. A negative value changes no limit.
        let max = unsafe {
            let connection = c::sqlite3_context_db_handle(self.context);
            c::sqlite3_limit(connection, limit, -1)
        };
        usize::try_from(max).unwrap_or(0)
    }

    /// Returns the value that [`Call::cache`] cached for argument `index`. SQLite keeps it only for constant arguments.
    pub(super) fn cached<T: Any + Clone>(&self, index: usize) -> Option<T> {
        let index = c_int::try_from(index).ok()?;
        // SAFETY: the pointer is null or comes from `cache`, and the value is cloned before SQLite can drop it.
        let kept = unsafe {
            let kept = c::sqlite3_get_auxdata(self.context, index);
            kept.cast::<AuxData>().as_ref()
        };
        kept?.downcast_ref().cloned()
    }

    /// Caches a value derived from argument `index`, for the statement's next rows.
    pub(super) fn cache<T: Any + Send>(&self, index: usize, made: T) {
        let Ok(index) = c_int::try_from(index) else {
            return;
        };
        let kept = Box::into_raw(Box::<AuxData>::new(Box::new(made)));
        // SAFETY: SQLite owns the box from here on, and passes it to `x_drop` once.
        unsafe { c::sqlite3_set_auxdata(self.context, index, kept.cast(), Some(x_drop)) };
    }

    fn finish(&self, result: Result<Outcome, Failure>) {
        let (context, copied) = (self.context, c::sqlite_transient());
        // SAFETY: context and values live during the call, and SQLite copies what it is given.
        unsafe {
            let give_text = |text: &[u8]| {
                let length = text.len() as u64;
                c::sqlite3_result_text64(context, text.as_ptr().cast(), length, copied, UTF8);
            };
            match result {
                Ok(Outcome::Argument(index)) => {
                    c::sqlite3_result_value(context, self.values[index]);
                }
                Ok(Outcome::Value(Value::Null)) => c::sqlite3_result_null(context),
                Ok(Outcome::Value(Value::Integer(value))) => {
                    c::sqlite3_result_int64(context, value);
                }
                Ok(Outcome::Value(Value::Real(value))) => c::sqlite3_result_double(context, value),
                Ok(Outcome::Value(Value::Text(text))) => give_text(text.as_bytes()),
                Ok(Outcome::Text(text)) => give_text(&text),
                Ok(Outcome::Value(Value::Blob(bytes))) => {
                    let length = bytes.len() as u64;
                    c::sqlite3_result_blob64(context, bytes.as_ptr().cast(), length, copied);
                }
                Err(Failure::TooLong) => c::sqlite3_result_error_toobig(context),
                Err(Failure::Interrupted) => {
                    c::sqlite3_result_error_code(context, c::SQLITE_INTERRUPT);
                }
                Err(Failure::NoMemory) => c::sqlite3_result_error_nomem(context),
                Err(Failure::Message(message)) => {
                    let length = c_int::try_from(message.len()).unwrap_or(c_int::MAX);
                    c::sqlite3_result_error(context, message.as_ptr().cast(), length);
                }
            }
        }
    }
}

/// What SQLite keeps for a function between the rows of a statement.
type AuxData = Box<dyn Any + Send>;

unsafe extern "C" fn x_drop(kept: *mut c_void) {
    // SAFETY: `Call::cache` or `attach` made the box, and SQLite gives it back once.
    drop(unsafe { Box::from_raw(kept.cast::<AuxData>()) });
}

unsafe extern "C" fn x_call(
    context: *mut c::sqlite3_context,
    count: c_int,
    values: *mut *mut c::sqlite3_value,
) {
    // SAFETY: `values` has `count` elements, and may be null if `count` is 0. The user data comes from `add_to`.
    let (function, values) = unsafe {
        let values = match usize::try_from(count).unwrap_or(0) {
            0 => &[],
            count => slice::from_raw_parts(values, count),
        };
        (&*c::sqlite3_user_data(context).cast::<Function>(), values)
    };
    run_call(
        function,
        function.run,
        context,
        values,
        function.finish.is_none(),
    );
}

/// SQLite calls this once for each group, also if the statement has failed.
unsafe extern "C" fn x_finish(context: *mut c::sqlite3_context) {
    // SAFETY: the user data comes from `add_to_all`, which passes this callback only for an aggregate.
    unsafe {
        let function = &*c::sqlite3_user_data(context).cast::<Function>();
        if let Some(finish) = function.finish {
            run_call(function, finish, context, &[], true);
        }
        drop(state_of(context).and_then(Option::take));
    }
}

/// Returns the place of an aggregate's state, or `None` if there is no memory for it.
///
/// # Safety
///
/// The context is that of a running call of an aggregate, and nothing else borrows its state.
unsafe fn state_of<'c>(context: *mut c::sqlite3_context) -> Option<&'c mut Option<Box<AuxData>>> {
    // SAFETY: SQLite fills the place with zeros at first, which is `None`, and aligns it to eight bytes.
    unsafe {
        c::sqlite3_aggregate_context(context, 8)
            .cast::<Option<Box<AuxData>>>()
            .as_mut()
    }
}

fn run_call(
    function: &Function,
    run: Run,
    context: *mut c::sqlite3_context,
    values: &[*mut c::sqlite3_value],
    has_result: bool,
) {
    let call = Call {
        context,
        values,
        reserved: Default::default(),
    };
    let ran = catch_unwind(AssertUnwindSafe(|| {
        let result = run(&call);
        if has_result || result.is_err() {
            call.finish(result);
        }
    }));
    if let Err(payload) = ran {
        // Report a panic as an ordinary SQL error. SQLITE_INTERNAL would be treated as a storage failure.
        let name = function.name.to_string_lossy();
        let message = format!("the function {name} failed on these arguments");
        let failure = payload.downcast::<Failure>();
        call.finish(Err(failure.map_or(Failure::Message(message), |it| *it)));
    }
}
